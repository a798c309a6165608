"""Tests a secured cluster with unmodified py-consul. Arguments: a port, the CA file and a token."""

import base64
import sys

import consul
import requests

port, ca_file, token = sys.argv[1:]


def connect(**options):
    return consul.Consul(port=int(port), scheme="https", **{"verify": ca_file, **options})


def refused(error, call, *arguments, **keywords):
    try:
        result = call(*arguments, **keywords)
    except error as refusal:
        return str(refusal)
    raise AssertionError(f"{call} was not refused: {result!r}")


client = connect(token=token)
keys = client.kv

assert keys.put("app/one", "1") is True
assert keys.put("app/two words/ü", b"\x00\xff", flags=7) is True
assert keys.put("app/folder/", None) is True
index, one = keys.get("app/one")
assert one["Value"] == b"1" and one["ModifyIndex"] == int(index), one
assert connect(token=token, consistency="consistent", dc="dc1").kv.get("app/one")[1] == one
_, found = keys.get("app/", recurse=True)
assert [(entry["Key"], entry["Value"], entry["Flags"]) for entry in found] == [
    ("app/folder/", None, 0),
    ("app/one", b"1", 0),
    ("app/two words/ü", b"\x00\xff", 7),
], found
assert keys.get("app/", keys=True, separator="/")[1] == ["app/folder/", "app/one", "app/two words/"]
index, missing = keys.get("app/three")
assert missing is None and int(index) > 0

assert keys.put("app/one", "2", cas=0) is False
assert keys.put("app/one", "2", cas=one["ModifyIndex"]) is True
index, changed = keys.get("app/one", index=one["ModifyIndex"], wait="10s")
assert changed["Value"] == b"2" and int(index) > one["ModifyIndex"], changed
assert keys.delete("app/one", cas=one["ModifyIndex"]) is False
assert keys.delete("app/one") is True
assert keys.delete("app/", recurse=True) is True
assert keys.get("app/", recurse=True)[1] is None

# py-consul sends no token with these calls, so the cluster has an anonymous token.
assert client.status.leader() in client.status.peers()
assert client.agent.self()["Member"]["Name"] == client.agent.self()["Config"]["NodeName"]
assert sorted(member["Name"] for member in client.agent.members()) == ["n1", "n2", "n3"]
servers = client.operator.raft_config()["Servers"]
assert [server["Leader"] for server in servers].count(True) == 1, servers

operator = client.operator
settings = operator.autopilot_configuration()
modified = settings["ModifyIndex"]
assert operator.update_autopilot_configuration(max_trailing_logs=300, cas=modified) is True
assert operator.update_autopilot_configuration(max_trailing_logs=400, cas=modified) is False
assert operator.autopilot_configuration()["MaxTrailingLogs"] == 300
assert len(operator.autopilot_health()["Servers"]) == 3
assert "no-such-server" in refused(consul.ConsulException, operator.raft_remove_peer, peer_id="no-such-server")
assert "no-such-server" in refused(consul.ConsulException, client.agent.force_leave, "no-such-server")
assert operator.raft_transfer_leader() is True
assert client.agent.reload() is True
assert client.agent.metrics()["Gauges"]
assert "consul_raft_applied_index" in client.agent.metrics(format_prometheus=True)

assert keys.put("kept", "1") is True
archive = client.snapshot.save()
assert keys.delete("kept") is True
assert client.snapshot.restore(archive) is True
assert keys.get("kept")[1]["Value"] == b"1"

# A transaction needs a token, and py-consul sends one only if its HTTP session has the header.
value = base64.b64encode(b"together").decode()
transaction = [
    {"KV": {"Verb": "check-not-exists", "Key": "pair"}},
    {"KV": {"Verb": "set", "Key": "pair", "Value": value}},
]
refused(consul.ACLPermissionDenied, client.txn.put, transaction)
client.http.session.headers["X-Consul-Token"] = token
assert client.txn.put(transaction)["Errors"] is None
assert keys.get("pair")[1]["Value"] == b"together"
assert "409" in refused(consul.ConsulException, client.txn.put, transaction)

for unauthorized in [connect(), connect(token="guessed")]:
    for call, arguments in [
        (unauthorized.kv.get, ["pair"]),
        (unauthorized.kv.put, ["pair", "3"]),
        (unauthorized.kv.delete, ["pair"]),
        (unauthorized.snapshot.save, []),
        (unauthorized.operator.update_autopilot_configuration, []),
        (unauthorized.operator.raft_transfer_leader, []),
        (unauthorized.agent.leave, []),
    ]:
        assert "Permission denied" in refused(consul.ACLPermissionDenied, call, *arguments)
refused(requests.exceptions.SSLError, connect(verify=True).status.leader)
assert keys.get("pair")[1]["Value"] == b"together"
