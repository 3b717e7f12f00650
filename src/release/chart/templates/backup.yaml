{{- define "raftkv.archiveContainer" -}}
{{ include "raftkv.container" . }}
{{- with .Values.backup.extraEnvVarsSecret }}
envFrom:
  - secretRef: { name: {{ quote . }}, optional: {{ $.Values.fromManifests }} }
{{- end }}
resources: {{ toJson .Values.backup.resources }}
volumeMounts:
  - { name: tls, mountPath: /run/raftkv-tls, readOnly: true }
  - { name: proofs, mountPath: /var/tmp }
  {{- if .Values.backup.keySecret }}
  - { name: key, mountPath: /run/raftkv-key, readOnly: true }
  {{- end }}
{{- end }}

{{- /* The arguments that open the archive in the agent's pod, one argument on each line. Members print it in their commands. */}}
{{- define "raftkv.archiveArguments" -}}
{{- if .Values.backup.enabled -}}
{{ .Values.backup.archive | default "/var/lib/raftkv/archive" }}
{{- if .Values.backup.keySecret }}
--archive-key=/run/raftkv-key/archive.key
{{- end }}
{{- range .Values.backup.extraArgs }}
{{- if hasPrefix "--s3-" . }}
{{ . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Further volumes can follow. */}}
{{- define "raftkv.archivePod" -}}
{{ include "raftkv.pod" . }}
automountServiceAccountToken: false
{{- with .Values.backup.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
volumes:
  - { name: proofs, emptyDir: {} }
  {{- include "raftkv.tlsVolume" . | nindent 2 }}
  {{- with .Values.backup.keySecret }}
  - name: key
    secret: { secretName: {{ quote . }}, defaultMode: {{ include "raftkv.secretMode" $ }} }
  {{- end }}
{{- end }}

{{- /* Takes a list of the context, the order's values under "restore", and what to read. Further mounts can follow. */}}
{{- define "raftkv.sender" -}}
{{- $root := first . -}}
{{- $restore := index . 1 -}}
{{- $source := last . -}}
- name: restore
  command: [raftkv, snapshot, restore]
  args:
    - {{ quote $source }}
    - --to={{ include "raftkv.firstPod" $root }}.{{ include "raftkv.domain" $root }}:2380
    - {{ print "--order=" $root.Values.recover | quote }}
    - --tls=/run/raftkv-tls
    {{- if $root.Values.backup.keySecret }}
    - --archive-key=/run/raftkv-key/archive.key
    {{- end }}
    {{- with $restore.at }}
    - "--at={{ toJson . | trimAll "\"" }}"
    {{- end }}
    {{- with $restore.fromCluster }}
    - "--from-cluster={{ . }}"
    {{- end }}
    {{- range $root.Values.backup.extraArgs }}
    {{- if or (eq "--allow-weak-certificates" .) (and (hasPrefix "--s3-" .) (hasPrefix "s3://" $source)) }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
  env:
    {{- include "raftkv.namespaceVariables" $root | nindent 4 }}
  {{- include "raftkv.archiveContainer" $root | nindent 2 }}
{{- end }}

{{- /* Takes a list of the context and the order's values under "restore". */}}
{{- define "raftkv.senderPod" -}}
{{- $claim := (last .).existingClaim -}}
{{- $source := (last .).source | default "" -}}
{{ include "raftkv.archivePod" (first .) }}
  {{- if $claim }}
  - name: source
    persistentVolumeClaim: { claimName: {{ quote $claim }}, readOnly: true }
  {{- end }}
containers:
  {{- include "raftkv.sender" (append . (empty $claim | ternary $source (print "/mnt/" $source | clean))) | nindent 2 }}
      {{- if $claim }}
      - { name: source, mountPath: /mnt, readOnly: true }
      {{- end }}
{{- end }}

{{- $name := include "raftkv.name" . }}
{{- $backup := .Values.backup }}
{{- $archive := $backup.archive | default "/var/lib/raftkv/archive" }}
{{- $key := include "raftkv.restoreKey" . }}
{{- $restore := get (.Values.restore | default dict) $key | default dict }}
{{- /* Only one node can mount the agent's volume, so its pod sends that archive. Another source may vanish, and must not stop the agent then. */}}
{{- $restoresOther := or $restore.source $restore.existingClaim }}
{{- $restoresOwn := and $key (not $restoresOther) }}
{{- if $restoresOther }}
{{ include "raftkv.deployment" (list . "-restore" (include "raftkv.senderPod" (list . $restore))) }}
{{- end }}
{{- if or $backup.enabled $restoresOwn }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "raftkv.metadata" (list . (print $name "-backup")) }}
spec:
  serviceName: {{ $name }}-backup
  replicas: 1
  {{- if not .Values.fromManifests }}
  # Lets an upgrade replace a pod that cannot start.
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels:
      {{- include "raftkv.selector" (list . "-backup") | nindent 6 }}
  template:
    {{- include "raftkv.podMetadata" (list . "-backup") | nindent 4 }}
    spec:
      containers:
        {{- if $backup.enabled }}
        - name: backup
          command: [raftkv, backup, run]
          {{- $own := list $archive (print "--address=" (include "raftkv.agentAddresses" .)) "--tls=/run/raftkv-tls" }}
          {{- with $backup.keep }}
          {{- $own = append $own (print "--keep=" .) }}
          {{- end }}
          {{- if $backup.keySecret }}
          {{- $own = append $own "--archive-key=/run/raftkv-key/archive.key" }}
          {{- end }}
          args: {{ include "raftkv.withExtraArgs" (list $own $backup.extraArgs) }}
          env:
            {{- include "raftkv.namespaceVariables" . | nindent 12 }}
            {{- include "raftkv.commandVariables" (include "raftkv.agentAddresses" .) | nindent 12 }}
          {{- include "raftkv.archiveContainer" . | nindent 10 }}
            - { name: archive, mountPath: /var/lib/raftkv }
        {{- end }}
        {{- if $restoresOwn }}
        {{- include "raftkv.sender" (list . $restore $archive) | nindent 8 }}
            - { name: archive, mountPath: /var/lib/raftkv }
        {{- end }}
      {{- include "raftkv.archivePod" . | nindent 6 }}
  {{- if not $backup.persistence.enabled }}
        - { name: archive, emptyDir: {} }
  {{- end }}
  {{- include "raftkv.claimTemplates" (list . (print $name "-backup") "archive" $backup.persistence) | nindent 2 }}
{{- end }}
