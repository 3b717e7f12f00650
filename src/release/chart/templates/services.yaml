# Gives each member its name.
apiVersion: v1
kind: Service
{{ include "raftkv.metadata" (list . (include "raftkv.headless" .)) }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  # A member is ready only when there is a leader, and an election needs the names.
  publishNotReadyAddresses: true
  selector:
    {{- include "raftkv.selector" (list . "") | nindent 4 }}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
    - { name: metrics, port: 2381 }
---
# One address for clients, which leads to the members that are ready.
apiVersion: v1
kind: Service
{{ include "raftkv.metadata" (list . (include "raftkv.name" .)) }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "raftkv.selector" (list . "") | nindent 4 }}
  ports:
    - { name: client, port: {{ .Values.service.port }}, targetPort: 2379 }
