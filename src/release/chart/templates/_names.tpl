{{/* Names, and the modes that follow from the values. A mode is "true" or empty. */}}

{{- define "raftkv.app" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{- define "raftkv.name" -}}
{{- $app := include "raftkv.app" . -}}
{{ .Values.fullnameOverride | default (contains $app .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $app)) }}
{{- end }}

{{- define "raftkv.headless" -}}
{{ include "raftkv.name" . }}-{{ .Values.fromManifests | ternary "peers" "headless" }}
{{- end }}

{{/* Returns the names of the members at the largest size, as JSON. The chart never sets spec.ordinals, but a patch may. */}}
{{- define "raftkv.podNames" -}}
{{- $name := include "raftkv.name" . -}}
{{- $first := dig "spec" "ordinals" "start" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
[{{ range $n := until 15 }}{{ if $n }}, {{ end }}"{{ $name }}-{{ add $first $n }}"{{ end }}]
{{- end }}

{{- define "raftkv.firstPod" -}}
{{ include "raftkv.podNames" . | fromJsonArray | first }}
{{- end }}

{{/* A member's host name is POD.DOMAIN. */}}
{{- define "raftkv.domain" -}}
{{ include "raftkv.headless" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Takes a list of the context and a suffix, which is empty for members. */}}
{{- define "raftkv.selector" -}}
{{- $root := first . -}}
app.kubernetes.io/name: {{ include "raftkv.app" $root }}{{ last . }}
{{- if not $root.Values.fromManifests }}
app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
{{- end }}
{{- end }}

{{/* Takes a list of the context and the name of the object. Further labels can follow. */}}
{{- define "raftkv.metadata" -}}
{{- $root := first . -}}
metadata:
  name: {{ last . }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    app.kubernetes.io/name: {{ include "raftkv.app" $root }}
    app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
    app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{- define "raftkv.scheme" -}}
{{ .Values.auth.client.secureTransport | ternary "https" "http" }}
{{- end }}

{{- define "raftkv.needsCertificate" -}}
{{ if and .Values.auth.client.secureTransport .Values.auth.client.enableAuthentication }}true{{ end }}
{{- end }}

{{- define "raftkv.needsLogin" -}}
{{ if not (or (include "raftkv.needsCertificate" .) .Values.auth.rbac.allowNoneAuthentication) }}true{{ end }}
{{- end }}

{{/* A standby gets the users of its source instead. */}}
{{- define "raftkv.hasPassword" -}}
{{- $rbac := .Values.auth.rbac -}}
{{ if and (not .Values.follow.source) (or (include "raftkv.needsLogin" .) $rbac.create $rbac.rootPassword $rbac.existingSecret) }}true{{ end }}
{{- end }}

{{- define "raftkv.passwordSecret" -}}
{{ .Values.auth.rbac.existingSecret | default (include "raftkv.name" .) }}
{{- end }}

{{- define "raftkv.passwordKey" -}}
{{ and .Values.auth.rbac.existingSecret .Values.auth.rbac.existingSecretPasswordKey | default "etcd-root-password" }}
{{- end }}

{{- define "raftkv.generatesPassword" -}}
{{ if not (or .Values.auth.rbac.rootPassword .Values.auth.rbac.existingSecret) }}{{ include "raftkv.hasPassword" . }}{{ end }}
{{- end }}

{{- define "raftkv.generatesTls" -}}
{{ if not (or .Values.tls.existingSecret .Values.tls.certManager.enabled) }}true{{ end }}
{{- end }}

{{/* The names in the members' certificate, with commas. They do not depend on the size. */}}
{{- define "raftkv.hosts" -}}
{{- $headless := include "raftkv.headless" . -}}
{{- range list (include "raftkv.name" .) $headless (print "*." $headless) -}}
{{- $host := printf "%s.%s" . $.Release.Namespace -}}
{{ . }},{{ $host }},{{ $host }}.svc,{{ $host }}.svc.{{ $.Values.clusterDomain | default "cluster.local" }},
{{- end -}}
{{ concat (list "localhost" "127.0.0.1") (.Values.tls.extraHosts | default list) | join "," }}
{{- end }}

{{/*
What the agents call. At the peer port, the members' certificate has all rights, whatever the users and their passwords are.
The first three pods are the last ones to be removed.
*/}}
{{- define "raftkv.agentAddresses" -}}
{{- range $n, $pod := slice (include "raftkv.podNames" . | fromJsonArray) 0 3 -}}
{{ if $n }},{{ end }}{{ $pod }}.{{ include "raftkv.domain" $ }}:2380
{{- end -}}
{{- end }}

{{/* The path of a subchart's values. Its templates are in PARENT/charts/NAME/templates. */}}
{{- define "raftkv.valuesPrefix" -}}
{{ range .Template.BasePath | dir | splitList "/charts/" | rest }}{{ . }}.{{ end }}
{{- end }}

{{/* The key of the values under "restore" that belong to the order. Empty unless it orders a restore. */}}
{{- define "raftkv.restoreKey" -}}
{{ regexFind "^[^:]+:restore$" .Values.recover | trimSuffix ":restore" }}
{{- end }}
