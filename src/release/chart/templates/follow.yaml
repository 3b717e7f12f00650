{{- /* The arguments of "raftkv follow run" and "raftkv follow takeover", one on each line. */}}
{{- define "raftkv.followArguments" -}}
{{ join "," .Values.follow.source }}
--address={{ include "raftkv.agentAddresses" . }}
--tls=/run/raftkv-tls
{{- if .Values.follow.tlsSecret }}
--source-tls=/run/source-tls
{{- end }}
{{- if .Values.follow.passwordSecret }}
--source-user={{ .Values.follow.user | default "root" }}
--source-password-file=/run/source-user/{{ .Values.follow.passwordKey | default "etcd-root-password" }}
{{- end }}
{{- end }}

{{- define "raftkv.followContainer" -}}
{{ include "raftkv.container" . }}
env:
  {{- include "raftkv.namespaceVariables" . | nindent 2 }}
resources: {{ toJson .Values.follow.resources }}
volumeMounts:
  - { name: tls, mountPath: /run/raftkv-tls, readOnly: true }
  - { name: temporary, mountPath: /var/tmp }
  {{- if .Values.follow.tlsSecret }}
  - { name: source-tls, mountPath: /run/source-tls, readOnly: true }
  {{- end }}
  {{- if .Values.follow.passwordSecret }}
  - { name: source-user, mountPath: /run/source-user, readOnly: true }
  {{- end }}
{{- end }}

{{- define "raftkv.followPod" -}}
{{ include "raftkv.pod" . }}
automountServiceAccountToken: false
terminationGracePeriodSeconds: 5
containers:
  - name: follow
    {{- /* The agent exits when the standby opens, and must not start again then. The shell passes SIGTERM on. */}}
    command: [sh, -c, 'trap "kill \$!; wait; exit" TERM; "$0" "$@" & wait $! && exec sleep infinity', raftkv, follow, run]
    {{- /* The timeout lets the agent wait for the first start of the members, and for a slow source. */}}
    args: {{ include "raftkv.withExtraArgs" (list (append (include "raftkv.followArguments" . | splitList "\n") "--timeout=120") .Values.follow.extraArgs) }}
    {{- include "raftkv.followContainer" . | nindent 4 }}
  {{- /* An agent that fails would kill a takeover in its container, before it reports the outcome. */}}
  - name: takeover
    command: [sleep, infinity]
    {{- include "raftkv.followContainer" . | nindent 4 }}
volumes:
  {{- include "raftkv.tlsVolume" . | nindent 2 }}
  - { name: temporary, emptyDir: {} }
  {{- with .Values.follow.tlsSecret }}
  - name: source-tls
    secret: { secretName: {{ quote . }}, defaultMode: {{ include "raftkv.secretMode" $ }} }
  {{- end }}
  {{- with .Values.follow.passwordSecret }}
  - name: source-user
    secret: { secretName: {{ quote . }}, defaultMode: {{ include "raftkv.secretMode" $ }} }
  {{- end }}
{{- end }}

{{- if .Values.follow.source }}
{{ include "raftkv.deployment" (list . "-follow" (include "raftkv.followPod" .)) }}
{{- end }}
