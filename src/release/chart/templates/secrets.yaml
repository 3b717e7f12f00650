{{- /* A secret that a template draws would change with each "helm template". So a Job creates those that are missing. */}}
{{- define "raftkv.secretsPod" -}}
{{ include "raftkv.pod" . }}
serviceAccountName: {{ include "raftkv.name" . }}-secrets
containers:
  - name: secrets
    {{- include "raftkv.container" . | nindent 4 }}
    command: [raftkv, chart-secrets]
    args:
      - {{ include "raftkv.name" . }}
      {{- if include "raftkv.generatesTls" . }}
      - "--hosts={{ include "raftkv.hosts" . }}"
      {{- end }}
      {{- if include "raftkv.generatesPassword" . }}
      - --password
      {{- end }}
    resources:
      requests: { cpu: 50m, memory: 64Mi }
      limits: { memory: 256Mi }
{{- end }}

{{- $name := include "raftkv.name" . }}
{{- if or (include "raftkv.generatesTls" .) (include "raftkv.generatesPassword" .) }}
{{- $metadata := include "raftkv.podMetadata" (list . "-secrets") }}
{{- $pod := include "raftkv.secretsPod" . }}
apiVersion: batch/v1
kind: Job
{{- /* The template of a Job cannot change, so its hash is part of the name. */}}
{{ include "raftkv.metadata" (list . (printf "%s-secrets-%s" $name (print $metadata $pod | sha256sum | trunc 8))) }}
spec:
  backoffLimit: 1000000
  template:
    {{- $metadata | nindent 4 }}
    spec:
      restartPolicy: OnFailure
      {{- $pod | nindent 6 }}
---
{{ include "raftkv.account" (list . (print $name "-secrets")) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "raftkv.metadata" (list . (print $name "-secrets")) }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}, {{ $name }}-ca, {{ $name }}-tls, {{ $name }}-client]
    verbs: [get]
  # A Role cannot limit this verb to a name.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
{{- end }}

{{- with .Values.auth.rbac.rootPassword }}
{{- $stored := dig "data" "etcd-root-password" "" (lookup "v1" "Secret" $.Release.Namespace $name) }}
{{- if and $stored (ne $stored (b64enc .)) }}
{{- fail (printf "auth.rbac.rootPassword differs from the Secret %s, and would not change the cluster: run \"raftkv user passwd root\", and delete that Secret first" $name) }}
{{- end }}
---
apiVersion: v1
kind: Secret
{{ include "raftkv.metadata" (list $ $name) }}
  annotations:
    # The volumes keep the password, too.
    helm.sh/resource-policy: keep
data:
  etcd-root-password: {{ b64enc . | quote }}
{{- end }}
