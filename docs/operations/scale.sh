#!/bin/bash
# Keeps a cluster at a number of servers: starts the machines that it asks for, and terminates those that it lists.
# Usage: scale.sh NUMBER_OF_SERVERS. See auto-scaling.md.
#
# It needs curl, jq, and three commands for your provider on its PATH. A machine's name must be its server's node_name.
#
#   list-machines            prints the name and URL of each machine that is not terminated, one per line, as in
#                            "server-1 http://10.0.0.1:8500"
#   start-machine NAME TAGS  starts a machine whose server has these tags, such as {"zone":"eu-a"} for --zone eu-a
#   terminate-machine NAME   terminates a machine, which must have stopped within 15 minutes, hooks included
#
# On a secured cluster, add "--cacert ca.pem" and the header X-Consul-Token to both calls of curl. The script states the
# size when it starts, so its token needs the permission "operate".
#
# The cluster does not know of a machine until it joins, so the script subtracts those that are booting. If one is not
# healthy after 15 minutes, or start-machine has failed, it then starts another, and leaves the first for you to inspect.
set -u
size=${1:?usage: $0 NUMBER_OF_SERVERS}
mkdir -p booting || exit    # a file with the tags of each machine that was started and is not healthy yet
get() { curl -fsS --connect-timeout 2 --max-time 30 -D headers "$url/v1/operator/autopilot/$1"; }
index=0
while sleep 1; do
  machines=$(list-machines) || continue
  url=$(shuf -n 1 <<<"$machines" | cut -d ' ' -f 2)

  if [ "$index" = 0 ]; then
    config=$(get configuration) || continue
    config=$(jq --argjson size "$size" '.Policy.WantedServers = $size' <<<"$config") || exit
    curl -fsS --max-time 30 -X PUT -d "$config" \
      "$url/v1/operator/autopilot/configuration?cas=$(jq .ModifyIndex <<<"$config")" | grep -q true || continue
    sleep 3    # until the leader's next update
  fi

  # The state is read first, so the capacity includes every machine that stops counting as booting.
  state=$(get state) || continue
  capacity=$(get "capacity?index=$index&wait=5s") || continue    # without a quorum, do nothing
  index=$(grep -i '^x-consul-index:' headers | tr -dc 0-9)
  healthy=$(jq -r '.Servers[] | select(.Healthy).Name' <<<"$state")
  for file in booting/*; do
    grep -qxF "${file#*/}" <<<"$healthy" && rm "$file"
  done
  find booting -type f -mmin +15 -printf '%f is not healthy after 15 minutes; check it\n' -delete

  jq -r '.Terminable[].Name' <<<"$capacity" | grep -xFf <(cut -d ' ' -f 1 <<<"$machines") |
    while read -r name; do terminate-machine "$name" </dev/null; done

  booting=$(find booting -type f -exec cat {} + | sort)
  needed=$(($(jq '.Missing | length' <<<"$capacity") - $(grep -c . <<<"$booting")))
  ((needed > 0)) || continue
  jq -c '.Missing[].Tags' <<<"$capacity" | sort | comm -23 - <(echo "$booting") | head -n "$needed" |
    while read -r tags; do
      name=server-$(date +%s)-$RANDOM
      echo "$tags" >"booting/$name" && start-machine "$name" "$tags" </dev/null
    done
done
