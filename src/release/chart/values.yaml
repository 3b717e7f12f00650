# docs/kubernetes.md explains the chart. Values that Bitnami's chart of etcd has, too, have its names.

# Shared with a parent chart. A registry under "image", and a class under "persistence", take precedence.
global: {}
#  imageRegistry: registry.example.com
#  imagePullSecrets: [pull]
#  # Or defaultStorageClass. An existing StatefulSet keeps its class.
#  storageClass: fast

# If true, the values under "global" have no effect on this chart.
ignoreGlobal: false

# The number of members. An upgrade keeps a size above 0 from "kubectl scale" unless this value changes.
replicaCount: 3

image:
  registry: ""
  repository: raftkv
  # If empty, the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# NAME below is fullnameOverride, or RELEASE-raftkv, or RELEASE if that contains "raftkv". An upgrade cannot change it.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

# Kubernetes does not let an upgrade change these. See "Larger volumes" in the manual.
persistence:
  # If false, a member loses its data with its pod. When a majority or the only member has, the cluster waits for "recover".
  # A rollout can then delete all data: see "Members without volumes" in the manual.
  enabled: true
  size: 8Gi
  # If empty, the default class. "-" is no class.
  storageClass: ""

resources:
  requests: { cpu: 200m, memory: 128Mi }
  limits: { memory: 1Gi }

auth:
  client:
    # If false, clients use plain HTTP. Members always use certificates between each other.
    secureTransport: true
    # Whether clients with TLS need a certificate.
    enableAuthentication: true
  # A new cluster gets the user root and authentication if clients need no certificate, if "create" is true, or if a password is given.
  # These values do not change the users of an existing cluster.
  rbac:
    create: false
    # If empty, it is generated. It is in the Secret NAME, under the key etcd-root-password.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # Allows a cluster whose clients need neither a certificate nor a password. Otherwise it refuses them.
    allowNoneAuthentication: false

# By default, a Job generates the Secrets NAME-ca, NAME-tls for the members, and NAME-client for the user root.
tls:
  # Has ca.crt, tls.crt and tls.key, for servers and clients, with the name *.NAME-headless.NAMESPACE.svc and those that clients call.
  existingSecret: ""
  # A Secret with ca.crt, if existingSecret lacks that key, or the issuer of cert-manager gives none.
  caSecret: ""
  certManager:
    enabled: false
    # If empty, the chart creates a CA. Every server certificate of this issuer has all rights in the cluster.
    issuerRef: {}
  # Further names and IP addresses that clients call.
  extraHosts: []

service:
  type: ClusterIP
  port: 2379
  annotations: {}

pdb:
  create: true

# "periodic" or "revision", and how much history stays, as in etcd.
autoCompactionMode: ""
autoCompactionRetention: ""

# Further flags, as ETCD_ variables: a list of name and value, and the names of a ConfigMap and of a Secret.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""

# "hard" never puts two members on one node. "affinity" replaces the preset.
podAntiAffinityPreset: soft
affinity: {}
topologySpreadConstraints: []
# A member beyond the wanted size keeps voting until it is removed, so this must be at least 30.
terminationGracePeriodSeconds: 60

# These apply to all pods.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  # If false, the image or the platform chooses the user, as OpenShift does. The volumes must be writable for that user.
  enabled: true
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# The continuous backup.
backup:
  enabled: true
  # s3://BUCKET/PREFIX. If empty, the archive is on the agent's volume.
  archive: ""
  keep: 7d
  # A Secret with the AWS_ variables.
  extraEnvVarsSecret: ""
  # An existing ServiceAccount, if the bucket accepts its identity instead.
  serviceAccountName: ""
  # A Secret whose key archive.key encrypts the archive, as age-keygen writes it.
  keySecret: ""
  # Further flags of "raftkv backup run", as --NAME=VALUE.
  extraArgs: []
  persistence:
    enabled: true
    size: 24Gi
    storageClass: ""
  # A proof and a restore hold all keys in memory.
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 1Gi }

# An order to replace a cluster that is lost. The members' log prints it. It acts once, so it may stay.
# "none:restore" fills a new installation from a backup.
recover: ""

# What an order to restore reads, if not the latest state in the archive of "backup". It uses the credentials and the key of "backup".
# The key is the part of the order before ":restore", so these values never apply to a later order.
restore: {}
#  none:
#    # s3://BUCKET/PREFIX, or the path of an archive or a snapshot in existingClaim.
#    source: etcd.db
#    existingClaim: snapshots
#    # A revision or a time.
#    at: ""
#    # The id of the cluster to read, if the archive has several.
#    fromCluster: ""

# Makes a new installation a standby of a running etcd or RaftKV. It gets the users of that source.
follow:
  # The client URLs of all members of the source.
  source: []
  # A Secret with ca.crt, and with tls.crt and tls.key if the source needs a certificate.
  tlsSecret: ""
  # A Secret with the password of a user who has the role root at the source.
  passwordSecret: ""
  passwordKey: etcd-root-password
  user: root
  # Further flags of "raftkv follow run", as --NAME=VALUE.
  extraArgs: []
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

# The monitor and the rules need the Prometheus Operator. Port 2381 of each member serves /metrics in any case.
metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}
  # The rules of alerts.yaml.
  prometheusRule:
    enabled: false
    labels: {}
  # dashboard.json in a ConfigMap with the label grafana_dashboard: "1", which Grafana's sidecar looks for.
  dashboard:
    enabled: false
    labels: {}
    annotations: {}

# Keeps the names and selectors of kubernetes.yaml. See adopt.yaml.
fromManifests: false
