{{/* What all pods and containers share. */}}

{{- define "raftkv.pod" -}}
{{- /* A Service named etcd would otherwise set variables that begin with ETCD_, which are flags. */ -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.container" -}}
{{- $image := .Values.image -}}
image: "{{ with $image.registry }}{{ . }}/{{ end }}{{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ $image.pullPolicy }}
securityContext:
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

{{/* These differ in a namespace that was restored under another name. Members and agents then refuse to start. */}}
{{- define "raftkv.namespaceVariables" -}}
- { name: RAFTKV_CHART_NAMESPACE, value: {{ quote .Release.Namespace }} }
- { name: RAFTKV_POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
{{- end }}

{{/* The mode 288 is 0440. */}}
{{- define "raftkv.tlsVolume" -}}
- name: tls
  secret: { secretName: {{ .Values.tls.existingSecret | default (print (include "raftkv.name" .) "-tls") | quote }}, defaultMode: 288 }
{{- end }}

{{/* Takes a "persistence" of the values. */}}
{{- define "raftkv.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
resources:
  requests: { storage: {{ quote .size }} }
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

{{/* The spec of a Job cannot change, so its hash is part of the name. Takes a list of the context, a suffix and the spec of the pod. */}}
{{- define "raftkv.job" -}}
{{- $root := first . -}}
{{- $suffix := index . 1 -}}
apiVersion: batch/v1
kind: Job
{{ include "raftkv.metadata" (list $root (printf "%s%s-%s" (include "raftkv.name" $root) $suffix (last . | sha256sum | trunc 8))) }}
spec:
  backoffLimit: 1000000
  template:
    metadata:
      labels:
        {{- include "raftkv.selector" (list $root $suffix) | nindent 8 }}
    spec:
      restartPolicy: OnFailure
      {{- last . | nindent 6 }}
{{- end }}
