# Sets the values that the chart of release 0.6 adds to released-values.yaml.
global: { imageRegistry: mirror.example.com, imagePullSecrets: [mirror], defaultStorageClass: slow }
ignoreGlobal: true
tls: { caSecret: ca }
podSecurityContext: { enabled: false }
metrics:
  dashboard: { enabled: true, labels: { team: storage }, annotations: { folder: storage } }
