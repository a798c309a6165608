image:
  # Required: the repository to which you pushed the image built from the package's Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []

# The name of the objects is RELEASE-autopilot. These replace its second part, or all of it. Set them at installation.
nameOverride: ""
fullnameOverride: ""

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

# The StatefulSet's update strategy. Without a type, the chart uses RollingUpdate if it sees that the quorum survives
# that, and otherwise OnDelete, as it does in "helm template".
updateStrategy: {}

# Existing Secrets. The chart needs "tokens", and either "clusterKey" or both "tls" and "gossip".
clusterKey:
  # cluster.key from "autopilot key new", and ca.pem from "autopilot key cert".
  secretName: ""
  # DNS names by which clients reach the servers, besides those of the Service.
  names: []
  # Only while securing a running release: "send", then "accept", then "refuse".
  plain: refuse
tokens:
  # tokens.toml, with the entries that "autopilot token new" prints.
  secretName: ""
tls:
  # ca.pem, and POD.pem and POD-key.pem for every pod, from "autopilot tls init POD...".
  secretName: ""
gossip:
  # "keys", with one key per line from "autopilot keygen".
  secretName: ""

# Allows a release without those Secrets, which gives every pod of the Kubernetes cluster full access.
insecure: false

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

# Scheduled backups, such as "1h". An empty interval disables them.
backup:
  interval: ""
  retain: 30
  # A shell command that receives each file as $1. Its programs must be in the image.
  command: ""
  # An existing PersistentVolumeClaim that all pods can mount. By default each pod uses its own data volume.
  claimName: ""

service:
  # Any type but ClusterIP requires tokens.
  type: ClusterIP
  annotations: {}

# What the scheduler does if it cannot spread the pods evenly: DoNotSchedule or ScheduleAnyway. For hosts,
# DoNotSchedule needs three nodes.
spread:
  zones: ScheduleAnyway
  hosts: DoNotSchedule

# The numeric user of the server, and the group that owns the volume. The group defaults to the user. With a null user,
# the platform assigns them, as OpenShift does.
user: 10001
group: null

resources:
  requests:
    cpu: 100m
    # 96 MB plus up to twice the size of the keys and values in memory: enough for 19 MB of them.
    memory: 128Mi

podLabels: {}
podAnnotations: {}
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
