"""Tests sessions and locks with unmodified py-consul. Arguments: the ports of two servers."""

import sys
from concurrent.futures import ThreadPoolExecutor, wait

import consul

one, two = (consul.Consul(port=int(port)) for port in sys.argv[1:])


def after(change, key):
    """Returns the entry that a blocking read gets when `change` wakes it."""
    index, _ = two.kv.get(key)
    with ThreadPoolExecutor() as pool:
        read = pool.submit(two.kv.get, key, index=index, wait="10m")
        assert not wait([read], timeout=0.5).done, read.result()
        assert change() is True
        new_index, entry = read.result()
    assert int(new_index) > int(index)
    return entry


first = one.session.create(name="first", ttl=50, lock_delay=0)
second = two.session.create(name="second", behavior="delete", lock_delay=0)
info = two.session.info(first)[1]
assert (info["Name"], info["TTL"], info["Behavior"], info["LockDelay"]) == ("first", "50s", "release", 0), info
assert {session["ID"] for session in one.session.list()[1]} == {first, second}
assert first in [session["ID"] for session in two.session.node(info["Node"])[1]]
assert two.session.renew(first)["ID"] == first

assert one.kv.put("lock", "1", acquire=first) is True
assert one.kv.put("lock", "2", acquire=first) is True
assert two.kv.put("lock", "3", acquire=second) is False
assert two.kv.put("lock", "3", release=second) is False
entry = two.kv.get("lock")[1]
assert (entry["Value"], entry["Session"], entry["LockIndex"]) == (b"2", first, 1), entry

entry = after(lambda: one.kv.put("lock", "2", release=first), "lock")
assert (entry.get("Session"), entry["LockIndex"]) == (None, 1), entry
entry = after(lambda: one.kv.put("lock", "4", acquire=first), "lock")
assert (entry["Session"], entry["LockIndex"]) == (first, 2), entry

# The end of a session releases or deletes its keys.
entry = after(lambda: one.session.destroy(first), "lock")
assert (entry["Value"], entry.get("Session")) == (b"4", None), entry
assert two.kv.put("lock", "5", acquire=second) is True
assert after(lambda: one.session.destroy(second), "lock") is None

assert one.session.info(first)[1] is None
assert one.session.list()[1] == []
for error, text, call in [
    (consul.NotFound, "", lambda: one.session.renew(first)),
    (consul.ConsulException, "500 invalid session", lambda: one.kv.put("lock", "6", acquire=first)),
]:
    try:
        result = call()
    except error as refusal:
        assert str(refusal).startswith(text), refusal
    else:
        raise AssertionError(f"an ended session was accepted: {result!r}")
