{{/* Lists the values that have no effect, with the reason, for the notes. The stored values of an installation can have them, so a refusal would fail upgrades. */}}
{{- define "raftkv.unusedValues" -}}
{{- $values := .Values -}}
{{- if eq (toString $values.enabled) "false" }}
  enabled: it acts only as the condition of a dependency in a parent chart
{{- end }}
{{- if not (include "raftkv.valuesPrefix" .) }}
{{- range $key, $_ := omit ($values.global | default dict) "imageRegistry" "imagePullSecrets" "storageClass" "defaultStorageClass" }}
  global.{{ $key }}: this chart does not know it
{{- end }}
{{- end }}
{{- $registry := include "raftkv.global" (list . "imageRegistry") | trimSuffix "/" }}
{{- if and $registry (ne $registry (include "raftkv.registry" .)) }}
  global.imageRegistry: the values under "image" name a registry, or this installation has run without it. To use it, set image.registry
{{- end }}
{{- $class := include "raftkv.globalClass" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raftkv.name" .) }}
{{- if and $class (ne $class (get (include "raftkv.persistenceOf" . | fromJson) "storageClass")) }}
  global.storageClass: an existing StatefulSet keeps its class
{{- end }}
{{- end }}
{{- range include "raftkv.unknownSecurityFields" . | fromJsonArray }}
  podSecurityContext.{{ . }}: a pod has no such field
{{- end }}
{{- range $key, $_ := include "raftkv.selector" (list . "") | fromYaml }}
{{- if hasKey ($values.podLabels | default dict) $key }}
  podLabels.{{ $key }}: the chart selects its pods by this label
{{- end }}
{{- end }}
{{- if and $values.affinity (eq (toString $values.podAntiAffinityPreset) "hard") }}
  podAntiAffinityPreset: affinity replaces it
{{- end }}
{{- if and $values.tls.extraHosts $values.tls.existingSecret }}
  tls.extraHosts: the certificate comes from tls.existingSecret
{{- end }}
{{- if and $values.tls.certManager.issuerRef (not $values.tls.certManager.enabled) }}
  tls.certManager.issuerRef: it needs tls.certManager.enabled
{{- end }}
{{- if and $values.auth.rbac.allowNoneAuthentication (include "raftkv.needsCertificate" .) }}
  auth.rbac.allowNoneAuthentication: clients need a certificate unless a value under auth.client is false
{{- end }}
{{- if and $values.backup.archive (not $values.backup.enabled) (not (include "raftkv.restoreKey" .)) }}
  backup.archive: it needs backup.enabled
{{- end }}
{{- range $key, $value := pick $values.follow "tlsSecret" "passwordSecret" "extraArgs" }}
{{- if and $value (not $values.follow.source) }}
  follow.{{ $key }}: it needs follow.source
{{- end }}
{{- end }}
{{- range $key, $restore := $values.restore }}
{{- if and $restore (ne $key (include "raftkv.restoreKey" $)) }}
  restore.{{ $key }}: the order is not {{ $key }}:restore
{{- end }}
{{- end }}
{{- end }}
