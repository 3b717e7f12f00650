{{/* What all pods and containers share. */}}

{{/* Takes a list of the context and a suffix, which is empty for members. */}}
{{- define "raftkv.podMetadata" -}}
{{- $values := (first .).Values -}}
metadata:
  labels: {{ merge (include "raftkv.selector" . | fromYaml) ($values.podLabels | default dict) | toJson }}
  {{- with $values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "raftkv.omitsSecurityContext" -}}
{{ if eq (toString (.Values.podSecurityContext).enabled) "false" }}true{{ end }}
{{- end }}

{{/* Returns the keys of podSecurityContext that Kubernetes does not know, as JSON. */}}
{{- define "raftkv.unknownSecurityFields" -}}
{{ without (keys (.Values.podSecurityContext | default dict))
  "enabled" "appArmorProfile" "fsGroup" "fsGroupChangePolicy" "runAsGroup" "runAsNonRoot" "runAsUser" "seLinuxChangePolicy"
  "seLinuxOptions" "seccompProfile" "supplementalGroups" "supplementalGroupsPolicy" "sysctls" "windowsOptions" | sortAlpha | toJson }}
{{- end }}

{{- define "raftkv.securityContext" -}}
{{- $context := omit (.Values.podSecurityContext | default dict) "enabled" -}}
{{- range include "raftkv.unknownSecurityFields" . | fromJsonArray }}{{ $context = omit $context . }}{{ end -}}
{{ include "raftkv.omitsSecurityContext" . | empty | ternary $context dict | toJson }}
{{- end }}

{{- define "raftkv.pod" -}}
{{- /* A Service named etcd would otherwise set variables that begin with ETCD_, which are flags. */ -}}
enableServiceLinks: false
securityContext: {{ include "raftkv.securityContext" . }}
{{- with include "raftkv.pullSecrets" . | fromJsonArray }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.container" -}}
{{- $image := .Values.image -}}
{{- /* A number from a file would otherwise be printed with an exponent. */ -}}
{{- $tag := $image.tag | default .Chart.AppVersion | toJson | trimAll "\"" -}}
image: "{{ with include "raftkv.registry" . }}{{ . }}/{{ end }}{{ required "image.repository must not be null" $image.repository }}:{{ $tag }}"
imagePullPolicy: {{ $image.pullPolicy }}
securityContext:
  {{- if include "raftkv.omitsSecurityContext" . }}
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
  {{- end }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Lets commands in a container run without flags. Takes the addresses of peer ports. */}}
{{- define "raftkv.commandVariables" -}}
- { name: ETCDCTL_ENDPOINTS, value: {{ quote . }} }
- { name: ETCDCTL_CACERT, value: /run/raftkv-tls/ca.crt }
- { name: ETCDCTL_CERT, value: /run/raftkv-tls/tls.crt }
- { name: ETCDCTL_KEY, value: /run/raftkv-tls/tls.key }
{{- end }}

{{/* These two variables differ in a namespace that was restored under another name. Members and agents then refuse to start. */}}
{{- define "raftkv.namespaceVariables" -}}
- { name: RAFTKV_CHART_NAMESPACE, value: {{ quote .Release.Namespace }} }
- { name: RAFTKV_POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
{{- end }}

{{/* The file mode is 0440, or 0444 without fsGroup, because the files of a Secret then belong to root alone. */}}
{{- define "raftkv.secretMode" -}}
{{ hasKey (include "raftkv.securityContext" . | fromJson) "fsGroup" | ternary 288 292 }}
{{- end }}

{{- define "raftkv.tlsVolume" -}}
{{- $secret := .Values.tls.existingSecret | default (print (include "raftkv.name" .) "-tls") | quote -}}
- name: tls
  {{- with .Values.tls.caSecret }}
  projected:
    defaultMode: {{ include "raftkv.secretMode" $ }}
    sources:
      - secret: { name: {{ $secret }}, items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }] }
      - secret: { name: {{ quote . }}, items: [{ key: ca.crt, path: ca.crt }] }
  {{- else }}
  secret: { secretName: {{ $secret }}, defaultMode: {{ include "raftkv.secretMode" $ }} }
  {{- end }}
{{- end }}

{{/* A ServiceAccount that is bound to the Role of the same name. Takes a list of the context and that name. */}}
{{- define "raftkv.account" -}}
apiVersion: v1
kind: ServiceAccount
{{ include "raftkv.metadata" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "raftkv.metadata" . }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ last . }} }
subjects:
  - { kind: ServiceAccount, name: {{ last . }}, namespace: {{ (first .).Release.Namespace | quote }} }
{{- end }}

{{/* One pod that keeps running. Flux and Argo CD would wait for the end of a Job. Takes a list of the context, a suffix and the spec of the pod. */}}
{{- define "raftkv.deployment" -}}
{{- $root := first . -}}
{{- $suffix := index . 1 -}}
apiVersion: apps/v1
kind: Deployment
{{ include "raftkv.metadata" (list $root (print (include "raftkv.name" $root) $suffix)) }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "raftkv.selector" (list $root $suffix) | nindent 6 }}
  template:
    {{- include "raftkv.podMetadata" (list $root $suffix) | nindent 4 }}
    spec:
      {{- last . | nindent 6 }}
{{- end }}
