# Objects have fixed names, so install one release per namespace. docs/operations/kubernetes.md has the steps.

# For a parent chart's `condition: pontoon.enabled`. This chart does not read it.
enabled: true

image:
  # Where you have pushed the image of packaging/container.
  repository: pontoon
  # The default is the chart's appVersion. After a change, run packaging/kubernetes/update-nodes.
  tag: ""
  # Pins the image, like sha256:HASH.
  digest: ""
  pullPolicy: ""
  pullSecrets: []

# The security context of all pods. The image works with any user ID.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# true leaves the three IDs above to the platform, unless you have changed them. auto does so on OpenShift.
assignedIds: auto

# The Secret that holds shards.secret. Create it first: an upgrade or a rollback then never changes it.
clusterSecret: pontoon-secret

nodes:
  # Change this to scale. It sets both the number of pods and the nodes in shards.toml.
  count: 3
  # Set this to the new count to let an upgrade delete nodes without proof that they are drained. That can lose data.
  skipDrainTo: 0
  # The limit for each node's data. If it is empty, a node derives it from its pod's memory limit: half of a small one, and two thirds of a large one.
  # A pod without a memory limit then gets 1gb.
  maxMemory: ""
  # In every component, a request of `auto` is the amount in its comment, less with shareMachines, and never above the limit.
  resources:
    requests: {cpu: auto, memory: auto}    # 500m and 2Gi
    limits: {memory: 2Gi}
  storage:
    # Kubernetes does not let you change the size or the class later.
    size: 10Gi
    className: ""
    # Delete removes the volumes of drained nodes. A scale-down without a drain then destroys data.
    whenScaled: Retain
  # Lets nodes share a machine, only for trying Pontoon. With up to five nodes, all `auto` requests then fit one CPU and 2 GiB.
  shareMachines: false
  # The zone of each pod's volume, starting with pontoon-0. The cluster spreads replicas over zones only if they are listed.
  zones: []
  # Flags as variables, like PONTOON_THREADS: 4. They override the chart's own.
  # The other components accept these keys too, down to priorityClassName.
  env: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  # The proxies, the dashboard and the Jobs accept this too.
  serviceAccountName: ""

# The [placement] table of shards.toml.
placement:
  # Data is balanced in whole shards, so keep this at least as high as nodes.count.
  shards: 6
  replicas: 3
  # How long a node may be silent before its replicas are rebuilt on the others, or "never".
  repairAfter: 10m

# The [[user]] tables of shards.toml, by name. Rules contain the SHA-256 hash of a password, never the password.
# From feature level 9, a `nopass` user admits other pods only with a client certificate, or with PONTOON_OPEN in `env`.
users:
  default: {rules: "off"}
  # shop: {rules: "on #HASH ~shop:* +@all -@admin -@dangerous +info +config|get +role", connections: 200}

config:
  # The `version` of shards.toml, which must rise with each change. 0 uses the release's revision. With `helm template`
  # or Argo CD the revision is always 1, so set this and raise it yourself.
  version: 0
  # Added to the revision. After reinstalling over existing volumes, set it to the version in `pontoon status`.
  versionOffset: 0
  # What clients must use: any, tls or certificate. The last two need proxies.tlsSecret.
  clients: any
  # More TOML: top-level keys like confirm_open, then tables like [memory].
  extra: ""

proxies:
  # With `zones`, the number in each zone.
  count: 2
  # Runs one Deployment in each of these zones. If empty, one Deployment spreads over all zones, and its proxies learn their
  # zone only on Kubernetes 1.35 and later. Either way, reads stay in the zone only with nodes.zones.
  zones: []
  workers: 2
  # Advertises pontoon.NAMESPACE.svc:6379 instead of each pod's address, and turns cluster mode on. Use it for cluster clients,
  # but not for Sentinel clients or plain ones.
  announceService: false
  # A Secret with tls.crt and tls.key, such as cert-manager creates.
  tlsSecret: ""
  # The Service `pontoon`. The default type is ClusterIP.
  service:
    type: ""
    annotations: {}
    # PreferSameZone connects clients to a proxy in their own zone, if one is ready. Like PreferSameNode, it needs
    # Kubernetes 1.34. Its older name, PreferClose, works from 1.31. The Service `pontoon-sentinel` gets this too.
    trafficDistribution: ""
    # ClientIP sends all connections of a client to one proxy, which CLIENT TRACKING REDIRECT needs.
    sessionAffinity: ""
  # A port for Sentinel clients, at the Service `pontoon-sentinel`. It needs no login, and returns the addresses of pods.
  # PONTOON_SENTINEL_MASTER defaults to `agreed`, unless trafficDistribution is set. With `own`, the Service has session affinity.
  sentinel:
    enabled: false
    port: 26379
    # The master names that the clients use.
    names: [mymaster]
  # A second data port that refuses writes, for Sentinel clients that insist on a replica.
  replicaPort:
    enabled: false
    port: 6380
  resources:
    requests: {cpu: auto, memory: auto}    # 250m and 256Mi
    # With a memory limit, a proxy stays within it. 256Mi allows 14,336 clients, and 84 MiB for one request or reply.
    # docs/reference/limits.md has the rule, under "Limits in a container".
    # limits: {memory: 256Mi}

backup:
  enabled: false
  # The Secret with PONTOON_BACKUP_URL and the object store's credentials.
  secret: pontoon-backup
  # An optional Secret whose entry `backup.key` encrypts a new backup. Create it first: a backup that began without a key stays
  # unencrypted. A restore uses it too.
  keySecret: pontoon-backup-key
  # For credentials from a workload identity. A restore uses it too.
  serviceAccountName: ""
  resources:
    requests: {cpu: auto, memory: auto}    # 100m and 256Mi

restore:
  # Creates the cluster from a backup. It needs empty volumes.
  enabled: false
  # Starts no Job: the nodes wait until you run `pontoon restore` in a pod.
  manual: false
  # Lets an upgrade unset `enabled` although no restored cluster answers. If there is none, the chart creates an empty one.
  abandon: false
  # Like backup.secret.
  secret: pontoon-restore
  # A point in time, like "2026-03-01T14:30:00Z". The default is the latest.
  at: ""
  # Also restores the writes that only some shards have stored. The Job asks for this or `at` if there are any.
  partial: false
  resources:
    requests: {cpu: auto, memory: auto}    # 500m and 2Gi

dashboard:
  enabled: false
  # A Secret whose entry `key` is the access key. If it is empty, the chart keeps a random key in the Secret `pontoon-dashboard`,
  # so give yours another name. Set it with `helm template` or Argo CD, where each rendering would have a new key.
  keySecret: ""
  resources:
    requests: {cpu: auto, memory: auto}    # 50m and 128Mi

# The Jobs that create the cluster and prepare an upgrade.
jobs:
  resources:
    requests: {cpu: auto, memory: auto}    # 50m and 64Mi

# Only for packaging/helm/generate-manifests: leaves the image's tag and the Secrets to kustomize.
kustomize: false
