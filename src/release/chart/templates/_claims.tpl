{{/* The claim templates of a StatefulSet. Kubernetes refuses to change them, but only after Helm has changed other objects. */}}

{{/* Takes a list of the context, the names of the StatefulSet and of the claim, and a "persistence" of the values. */}}
{{- define "raftkv.claimTemplates" -}}
{{- $root := first . -}}
{{- $set := index . 1 -}}
{{- $wanted := last . -}}
{{- $class := $wanted.storageClass | default (include "raftkv.globalClass" $root) -}}
{{- with lookup "apps/v1" "StatefulSet" $root.Release.Namespace $set -}}
  {{- $live := include "raftkv.persistenceOf" . | fromJson -}}
  {{- $class = $wanted.storageClass | default $live.storageClass -}}
  {{- $isSame := eq (empty $wanted.enabled) (empty $live.enabled) -}}
  {{- if and $isSame $live.enabled -}}
    {{- $isSame = and (eq $class $live.storageClass) (eq (include "raftkv.bytes" $wanted.size) (include "raftkv.bytes" $live.size)) -}}
  {{- end -}}
  {{- if not $isSame -}}
    {{- fail (printf "an upgrade cannot change the persistence of the StatefulSet %s, which is %s: keep these values, or follow \"Larger volumes\" in the manual" $set (toJson $live)) -}}
  {{- end -}}
{{- end -}}
{{- if $wanted.enabled -}}
volumeClaimTemplates:
  {{- /* The API server adds apiVersion and kind, and Argo CD would show that as a difference. */}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: {{ index . 2 }}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $class }}
      storageClassName: {{ eq . "-" | ternary "" . | quote }}
      {{- end }}
      resources:
        requests: { storage: {{ required "persistence.size must not be null" $wanted.size | quote }} }
{{- end -}}
{{- end }}

{{/* Takes a StatefulSet, and returns the values that describe its claim template, as JSON. */}}
{{- define "raftkv.persistenceOf" -}}
{{- with .spec.volumeClaimTemplates -}}
  {{- $spec := (first .).spec -}}
  {{- $class := hasKey $spec "storageClassName" | ternary ($spec.storageClassName | default "-") "" -}}
  {{- dict "enabled" true "size" $spec.resources.requests.storage "storageClass" $class | toJson -}}
{{- else -}}
  {{- dict "enabled" false | toJson -}}
{{- end -}}
{{- end }}

{{/* Normalizes a quantity for comparison. The API server rewrites quantities, for example 1.5Gi as 1536Mi. */}}
{{- define "raftkv.bytes" -}}
{{- $units := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $number := regexFind "^[0-9.]+" (toString .) -}}
{{ mulf $number (get $units (trimPrefix $number (toString .)) | default 1) | int64 }}
{{- end }}
