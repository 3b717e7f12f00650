{{- if .Values.tls.certManager.enabled }}
{{- $name := include "raftkv.name" . }}
{{- $issuer := .Values.tls.certManager.issuerRef | default (dict "name" (print $name "-ca")) }}
{{- $names := list }}
{{- $addresses := list }}
{{- range include "raftkv.hosts" . | splitList "," }}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
{{- end }}
{{- range list "tls" "client" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "raftkv.metadata" (list $ (printf "%s-%s" $name .)) }}
spec:
  secretName: {{ $name }}-{{ . }}
  issuerRef: {{ toJson $issuer }}
  privateKey: { algorithm: ECDSA, size: 256 }
  # cert-manager renews it after two thirds, well before the warning at 30 days.
  duration: 8760h0m0s
  {{- if eq . "tls" }}
  commonName: raftkv-member
  usages: [digital signature, server auth, client auth]
  dnsNames: {{ toJson $names }}
  ipAddresses: {{ toJson $addresses }}
  {{- else }}
  commonName: root
  usages: [digital signature, client auth]
  {{- end }}
{{- end }}
{{- if not .Values.tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "raftkv.metadata" (list . (print $name "-self-signed")) }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "raftkv.metadata" (list . (print $name "-ca")) }}
spec:
  secretName: {{ $name }}-ca
  issuerRef: { name: {{ $name }}-self-signed }
  isCA: true
  commonName: {{ $name }} CA
  # With a new key, members would refuse each other until all have their new files.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  duration: 175200h0m0s
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "raftkv.metadata" (list . (print $name "-ca")) }}
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- end }}
