{{- /* The agent and the sender of a restore share a pod, because only one node can mount the archive's volume. */}}
{{- define "raftkv.archiveContainer" -}}
{{ include "raftkv.container" . }}
{{- with .Values.backup.extraEnvVarsSecret }}
envFrom:
  - secretRef: { name: {{ quote . }}, optional: {{ $.Values.fromManifests }} }
{{- end }}
resources: {{ toJson .Values.backup.resources }}
volumeMounts:
  - { name: archive, mountPath: /var/lib/raftkv }
  - { name: tls, mountPath: /run/raftkv-tls, readOnly: true }
  - { name: proofs, mountPath: /var/tmp }
  {{- if .Values.backup.keySecret }}
  - { name: key, mountPath: /run/raftkv-key, readOnly: true }
  {{- end }}
{{- end }}

{{- $name := include "raftkv.name" . }}
{{- $backup := .Values.backup }}
{{- $restore := .Values.restore }}
{{- $archive := $backup.archive | default "/var/lib/raftkv/archive" }}
{{- $restores := regexMatch "^[^:]+:restore$" .Values.recover }}
{{- if or $backup.enabled $restores }}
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
    metadata:
      labels:
        {{- include "raftkv.selector" (list . "-backup") | nindent 8 }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        {{- if $backup.enabled }}
        - name: backup
          command: [raftkv, backup, run]
          args:
            - {{ quote $archive }}
            - --address={{ include "raftkv.agentAddresses" . }}
            - --tls=/run/raftkv-tls
            - --keep={{ $backup.keep }}
            {{- if $backup.keySecret }}
            - --archive-key=/run/raftkv-key/archive.key
            {{- end }}
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "raftkv.commandVariables" (include "raftkv.agentAddresses" .) | nindent 12 }}
          {{- include "raftkv.archiveContainer" . | nindent 10 }}
        {{- end }}
        {{- if $restores }}
        {{- $source := empty $restore.existingClaim | ternary ($restore.source | default $archive) (print "/mnt/" $restore.source | clean) }}
        - name: restore
          command: [raftkv, snapshot, restore]
          args:
            - {{ quote $source }}
            - --to={{ $name }}-0.{{ include "raftkv.domain" . }}:2380
            - {{ print "--order=" .Values.recover | quote }}
            - --tls=/run/raftkv-tls
            {{- if $backup.keySecret }}
            - --archive-key=/run/raftkv-key/archive.key
            {{- end }}
            {{- with $restore.at }}
            - "--at={{ toJson . | trimAll "\"" }}"
            {{- end }}
            {{- with $restore.fromCluster }}
            - "--from-cluster={{ . }}"
            {{- end }}
            {{- range $backup.extraArgs }}
            {{- if and (hasPrefix "--s3-" .) (hasPrefix "s3://" $source) }}
            - {{ quote . }}
            {{- end }}
            {{- end }}
          {{- include "raftkv.archiveContainer" . | nindent 10 }}
            {{- if $restore.existingClaim }}
            - { name: source, mountPath: /mnt, readOnly: true }
            {{- end }}
        {{- end }}
      volumes:
        - { name: proofs, emptyDir: {} }
        {{- include "raftkv.tlsVolume" . | nindent 8 }}
        {{- with $backup.keySecret }}
        - name: key
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
        {{- if and $restores $restore.existingClaim }}
        - name: source
          persistentVolumeClaim: { claimName: {{ quote $restore.existingClaim }}, readOnly: true }
        {{- end }}
  {{- if not $backup.persistence.enabled }}
        - { name: archive, emptyDir: {} }
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: archive
      spec:
        {{- include "raftkv.claim" $backup.persistence | nindent 8 }}
  {{- end }}
{{- end }}
