{{/* The values under "global". A parent chart may use these keys in another way, so a value of another type is no error. */}}

{{/* Returns a value under "global". Takes a list of the context and a key. */}}
{{- define "raftkv.global" -}}
{{- $value := get ((first .).Values.global | default dict) (last .) -}}
{{ if and (kindIs "string" $value) (not (first .).Values.ignoreGlobal) }}{{ $value }}{{ end }}
{{- end }}

{{/* Release 0.5 ignores global.imageRegistry, so that registry may lack the image. Its installations go on ignoring it until it changes. */}}
{{- define "raftkv.ignoredRegistry" -}}
{{- $global := include "raftkv.global" (list . "imageRegistry") -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raftkv.name" .) -}}
{{ if eq $global (dig "metadata" "annotations" "raftkv/ignored-registry" $global .) }}{{ $global }}{{ end }}
{{- end -}}
{{- end }}

{{/* The global registry replaces the default of a published chart, but not one that the values under "image" have chosen. */}}
{{- define "raftkv.registry" -}}
{{- $own := .Values.image.registry | default "" -}}
{{- $isChosen := not (has $own (list "" (index .Chart.Annotations "raftkv/default-registry"))) -}}
{{- $isInRepository := regexMatch "^(localhost|[^/]*[.:][^/]*)/" (toString .Values.image.repository) -}}
{{- if or $isChosen $isInRepository (include "raftkv.ignoredRegistry" .) -}}
{{ $own | trimSuffix "/" }}
{{- else -}}
{{ include "raftkv.global" (list . "imageRegistry") | default $own | trimSuffix "/" }}
{{- end -}}
{{- end }}

{{/* Returns JSON. Charts list the global Secrets as names, or as objects with a name. */}}
{{- define "raftkv.pullSecrets" -}}
{{- $global := (.Values.global).imagePullSecrets -}}
{{- if .Values.ignoreGlobal }}{{ $global = list }}{{ end -}}
{{- $secrets := list -}}
{{- range concat (.Values.image.pullSecrets | default list) (kindIs "slice" $global | ternary $global (list $global)) -}}
  {{- $name := . -}}
  {{- if kindIs "map" . }}{{ $name = .name }}{{ end -}}
  {{- if and $name (kindIs "string" $name) }}{{ $secrets = append $secrets (dict "name" $name) }}{{ end -}}
{{- end -}}
{{ uniq $secrets | toJson }}
{{- end }}

{{- define "raftkv.globalClass" -}}
{{ include "raftkv.global" (list . "storageClass") | default (include "raftkv.global" (list . "defaultStorageClass")) }}
{{- end }}
