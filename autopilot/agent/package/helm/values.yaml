image:
  # Required: the repository to which you pushed the image built from the package's Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []

# The number of servers, 3 to 99. Change it with "helm upgrade", which also updates the bootstrap size.
replicas: 3

# Autopilot removes stopped servers, such as those of a scale-down, while at least this many voters remain. It applies
# at bootstrap; change it later with "autopilot operator autopilot set-config".
minQuorum: 3

# How many servers the disruption budget lets evictions stop at once. Must be less than half of replicas.
maxUnavailable: 1

# After SIGTERM a server keeps serving for up to this long, until it can stop without costing the quorum. The pod's
# termination grace period is 30 seconds longer.
shutdownWaitSeconds: 120

# Existing Secrets. An empty name disables the feature.
tls:
  # ca.pem, and POD.pem and POD-key.pem for every pod, from "autopilot tls init POD...".
  secretName: ""
gossip:
  # "keys", with one key per line from "autopilot keygen".
  secretName: ""
tokens:
  # tokens.toml, with the entries that "autopilot token new" prints. Requires TLS.
  secretName: ""

log:
  level: info
  json: true

# Use "::" if pods have IPv6 addresses.
bind: 0.0.0.0

# More flags of "autopilot agent", such as --datacenter=eu. Flags that the chart sets are refused.
extraArgs: []

storage:
  size: 10Gi
  # Defaults to the cluster's default storage class.
  className: ""

service:
  # Any type but ClusterIP requires tokens.
  type: ClusterIP
  annotations: {}

# What the scheduler does if it cannot spread the pods evenly: DoNotSchedule or ScheduleAnyway.
spread:
  zones: ScheduleAnyway
  hosts: DoNotSchedule

# The numeric user and group of the server, which also own the volume.
user: 10001

resources:
  requests:
    cpu: 100m
    memory: 128Mi

podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
