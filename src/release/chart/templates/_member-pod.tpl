{{/* The pod template of the members, indented for its place in the StatefulSet. */}}
{{- define "raftkv.memberPod" }}
{{- $name := include "raftkv.name" . }}
{{- $domain := include "raftkv.domain" . }}
{{- $scheme := include "raftkv.scheme" . }}
{{- $selector := include "raftkv.selector" (list . "") | fromYaml }}
    {{- include "raftkv.podMetadata" (list . "") | nindent 4 }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: {{ toJson .Values.terminationGracePeriodSeconds }}
      {{- $otherMembers := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) | toJson }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else if eq .Values.podAntiAffinityPreset "hard" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{{ $otherMembers }}]
      {{- else if eq .Values.podAntiAffinityPreset "soft" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - { weight: 100, podAffinityTerm: {{ $otherMembers }} }
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      containers:
        - name: raftkv
          {{- include "raftkv.container" . | nindent 10 }}
          command: [raftkv, etcd]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/raftkv/data
            - --stateful-set={{ $name }}
            - --initial-cluster={{ $name }}-{n}=https://{{ $name }}-{n}.{{ $domain }}:2380
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            # The kubelet has no certificate for its probes. This port serves no keys.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --peer-cert-file=/run/raftkv-tls/tls.crt
            - --peer-key-file=/run/raftkv-tls/tls.key
            - --peer-trusted-ca-file=/run/raftkv-tls/ca.crt
            - --peer-client-cert-auth
            {{- if .Values.auth.client.secureTransport }}
            - --cert-file=/run/raftkv-tls/tls.crt
            - --key-file=/run/raftkv-tls/tls.key
            {{- end }}
            {{- if include "raftkv.needsCertificate" . }}
            - --trusted-ca-file=/run/raftkv-tls/ca.crt
            - --client-cert-auth
            {{- else }}
            - --insecure
            {{- end }}
            {{- if include "raftkv.hasPassword" . }}
            - --root-password-file=/run/raftkv-root/password
            {{- end }}
            {{- if include "raftkv.needsLogin" . }}
            - --require-auth
            {{- end }}
            {{- if .Values.follow.source }}
            - --await-standby
            {{- end }}
            {{- with .Values.autoCompactionMode }}
            - --auto-compaction-mode={{ . }}
            {{- end }}
            {{- with toJson .Values.autoCompactionRetention | trimAll "\"" | trimPrefix "null" }}
            - --auto-compaction-retention={{ . }}
            {{- end }}
          {{- if or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret }}
          envFrom:
            {{- with .Values.extraEnvVarsCM }}
            - configMapRef: { name: {{ quote . }}, optional: {{ $.Values.fromManifests }} }
            {{- end }}
            {{- with .Values.extraEnvVarsSecret }}
            - secretRef: { name: {{ quote . }} }
            {{- end }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- include "raftkv.namespaceVariables" . | nindent 12 }}
            {{- /* localhost works without DNS, but a given certificate may lack that name. */}}
            {{- $ownHost := empty .Values.tls.existingSecret | ternary "localhost" (print "$(POD_NAME)." $domain) }}
            {{- include "raftkv.commandVariables" (print $ownHost ":2380") | nindent 12 }}
            {{- range .Values.extraEnvVars }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # Before its ports open, a member reads its files. This allows ten minutes.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            failureThreshold: 300
          # Not /readyz: a restart does not help a member that has no leader.
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: "/readyz{{ if .Values.follow.source }}?exclude=standby{{ end }}", port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/raftkv }
            - { name: tls, mountPath: /run/raftkv-tls, readOnly: true }
            - { name: temporary, mountPath: /var/tmp }
            {{- if include "raftkv.hasPassword" . }}
            - { name: root, mountPath: /run/raftkv-root, readOnly: true }
            {{- end }}
      volumes:
        {{- include "raftkv.tlsVolume" . | nindent 8 }}
        - { name: temporary, emptyDir: {} }
        {{- if include "raftkv.hasPassword" . }}
        - name: root
          secret:
            secretName: {{ include "raftkv.passwordSecret" . | quote }}
            items: [{ key: {{ include "raftkv.passwordKey" . | quote }}, path: password }]
            defaultMode: {{ include "raftkv.secretMode" $ }}
        {{- end }}
  {{- if not .Values.persistence.enabled }}
        - { name: data, emptyDir: {} }
  {{- end }}
{{- end }}
