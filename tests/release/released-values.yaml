# Sets every value of the chart of release 0.5. released-chart.test.ts overrides those that exclude each other.
global: {}
enabled: true
replicaCount: 5
image:
  { registry: registry.example.com, repository: kv, tag: pinned, pullPolicy: Always, pullSecrets: [pull] }
nameOverride: kv
fullnameOverride: raftkv
clusterDomain: example.local
persistence: { enabled: true, size: 20Gi, storageClass: fast }
resources: &resources { requests: { cpu: 1 }, limits: { memory: 2Gi } }
auth:
  client: { secureTransport: true, enableAuthentication: false }
  rbac:
    create: true
    rootPassword: ""
    existingSecret: root
    existingSecretPasswordKey: password
    allowNoneAuthentication: false
tls:
  existingSecret: ""
  certManager: { enabled: true, issuerRef: { name: ca, kind: ClusterIssuer, group: cert-manager.io } }
  extraHosts: [kv.example.com, "*.example.com", 192.0.2.1]
service: { type: LoadBalancer, port: 12379, annotations: { team: storage } }
pdb: { create: false }
autoCompactionMode: periodic
autoCompactionRetention: 1h
extraEnvVars:
  - { name: ETCD_LOG_LEVEL, value: debug }
  - { name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
extraEnvVarsCM: settings
extraEnvVarsSecret: secret-settings
podAntiAffinityPreset: hard
affinity: { nodeAffinity: {} }
topologySpreadConstraints: [{ maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule }]
podLabels: { team: storage }
podAnnotations: { team: storage }
terminationGracePeriodSeconds: 30
nodeSelector: { disk: ssd }
tolerations: [{ operator: Exists }]
priorityClassName: high
podSecurityContext: { runAsUser: 1000 }
backup:
  enabled: true
  archive: s3://bucket/new
  keep: 30d
  extraEnvVarsSecret: aws
  serviceAccountName: backup
  keySecret: key
  extraArgs: [--allow-weak-certificates]
  persistence: { enabled: true, size: 50Gi, storageClass: "-" }
  resources: *resources
recover: none:restore
restore:
  none: { source: archive, existingClaim: old, at: 5, fromCluster: b }
follow:
  source: []
  tlsSecret: source-tls
  passwordSecret: source
  passwordKey: password
  user: admin
  extraArgs: [--allow-weak-certificates]
  resources: *resources
metrics:
  serviceMonitor: { enabled: true, interval: 1m30s, labels: { team: storage } }
  prometheusRule: { enabled: true, labels: { team: storage } }
chartReference: ./raftkv
fromManifests: false
