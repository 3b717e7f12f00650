{{- $name := include "raftkv.name" . }}
{{- if .Values.metrics.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "raftkv.metadata" (list . $name) }}
    {{- with .Values.metrics.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- /* Not raftkv.selector: with fromManifests, it also matches the Services of other releases. */}}
      app.kubernetes.io/name: {{ include "raftkv.app" . }}
      app.kubernetes.io/instance: {{ quote .Release.Name }}
      app.kubernetes.io/component: members
  endpoints:
    - port: metrics
      interval: {{ .Values.metrics.serviceMonitor.interval }}
      relabelings:
        # The IP address of a member changes with each pod.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
{{- end }}
{{- if .Values.metrics.prometheusRule.enabled }}
{{- /* Without these labels, the rules would also fire for other releases. */}}
{{- $own := printf "namespace=%q,job=%q" .Release.Namespace (include "raftkv.headless" .) }}
{{- $alerts := .Files.Get "alerts.yaml" | fromYaml }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (regexReplaceAll "\\b((raftkv|etcd|grpc_server|process)_\\w+)\\b" .expr (printf "${1}{%s}" $own) | replace "}{" ",") }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "raftkv.metadata" (list . $name) }}
    {{- with .Values.metrics.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- /* With --reuse-values, an installation of release 0.5 has no defaults under metrics.dashboard. */}}
{{- if (.Values.metrics.dashboard).enabled }}
{{- /* Grafana needs a distinct file name, uid and title for each release. */}}
{{- $id := printf "%s.%s" .Release.Namespace $name }}
{{- $dashboard := .Files.Get "dashboard.json" | fromJson }}
{{- $_ := set $dashboard "uid" (print "raftkv-" (sha256sum $id | trunc 16)) }}
{{- $_ = set $dashboard "title" (printf "RaftKV %s/%s" .Release.Namespace $name) }}
{{- $constants := dict "namespace" .Release.Namespace "job" (include "raftkv.headless" .) }}
{{- $variables := list }}
{{- range $variable := $dashboard.templating.list }}
{{- with get $constants .name }}
{{- $variable = dict "name" $variable.name "type" "constant" "query" . "hide" 2 }}
{{- end }}
{{- $variables = append $variables $variable }}
{{- end }}
{{- $_ = set $dashboard.templating "list" $variables }}
---
apiVersion: v1
kind: ConfigMap
{{ include "raftkv.metadata" (list . (print $name "-dashboard")) }}
    {{- merge dict (.Values.metrics.dashboard.labels | default dict) (dict "grafana_dashboard" "1") | toYaml | nindent 4 }}
  {{- with .Values.metrics.dashboard.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
data:
  {{ $id }}.json: {{ toJson $dashboard | quote }}
{{- end }}
