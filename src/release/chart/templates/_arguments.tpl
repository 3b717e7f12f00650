{{- /* Takes a list of the chart's arguments and the user's extraArgs, and joins them as JSON. The user's flags replace the chart's, because a command refuses a flag with two values. */}}
{{- define "raftkv.withExtraArgs" -}}
{{- $extra := last . | default list }}
{{- $replaced := dict }}
{{- range $extra }}
{{- $_ := set $replaced (splitList "=" . | first) true }}
{{- end }}
{{- $kept := list }}
{{- range first . }}
{{- if not (hasKey $replaced (splitList "=" . | first)) }}
{{- $kept = append $kept . }}
{{- end }}
{{- end }}
{{- concat $kept $extra | toJson }}
{{- end }}
