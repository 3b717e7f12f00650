# Values that adopt a cluster from kubernetes.yaml, with its volumes and certificates. Keep them for every upgrade.
# If you have changed the manifests, make the same changes here.
fromManifests: true
fullnameOverride: raftkv
extraEnvVarsCM: raftkv
tls:
  existingSecret: raftkv-tls
persistence:
  size: 20Gi
# The manifests have no memory limits, so the data may not fit those of the chart.
resources:
  requests: { memory: 512Mi }
  limits: { memory: null }
backup:
  extraEnvVarsSecret: raftkv-backup
  persistence:
    size: 60Gi
  resources:
    requests: { memory: 300Mi }
    limits: { memory: null }
