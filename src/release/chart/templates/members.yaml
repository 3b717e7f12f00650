{{- $name := include "raftkv.name" . }}
{{- $selector := include "raftkv.selector" (list . "") | fromYaml }}
{{- include "raftkv.checkValues" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}{{ include "raftkv.checkChange" (list $ .) }}{{ else }}{{ include "raftkv.checkInstall" . }}{{ end }}
{{- $sizes := include "raftkv.sizes" . | fromJson }}
{{- $pod := include "raftkv.memberPod" . }}
{{- $podChecksum := fromYaml $pod | toJson | sha256sum }}
apiVersion: apps/v1
kind: StatefulSet
{{ include "raftkv.metadata" (list . $name) }}
  annotations:
    {{- if .Values.recover }}
    raftkv/recover: {{ include "raftkv.order" . | quote }}
    raftkv/recover-value: {{ quote .Values.recover }}
    {{- end }}
    raftkv/archive: {{ include "raftkv.archiveArguments" . | quote }}
    {{- /* "raftkv.checkRename" reads this. */}}
    raftkv/values-prefix: {{ include "raftkv.valuesPrefix" . | quote }}
    raftkv/replica-count: {{ quote .Values.replicaCount }}
    raftkv/last-size: {{ quote $sizes.last }}
    raftkv/ignored-registry: {{ include "raftkv.ignoredRegistry" . | quote }}
    {{- if not .Values.persistence.enabled }}
    raftkv/pod-checksum: {{ quote $podChecksum }}
    {{- end }}
spec:
  serviceName: {{ include "raftkv.headless" . }}
  replicas: {{ $sizes.size }}
  # The first member cannot become ready alone.
  podManagementPolicy: Parallel
  # In a rolling update, a restarted member has this long to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{ toJson $selector }}
  # Neither the size nor an order may appear here. If no pod is ready, a rollout stalls, or from Kubernetes 1.37 on replaces all pods.
  template:
    {{- $pod }}
  {{- include "raftkv.claimTemplates" (list . $name "data" .Values.persistence) | nindent 2 }}
  {{- if not .Values.persistence.enabled }}{{ include "raftkv.checkRolloutWithoutVolumes" (list . $podChecksum) }}{{ end }}
---
{{ include "raftkv.account" (list . $name) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "raftkv.metadata" (list . $name) }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get, watch] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-cluster], verbs: [get, watch, update] }
  # Members name the pods that block a rollout.
  - { apiGroups: [""], resources: [pods], resourceNames: {{ include "raftkv.podNames" . }}, verbs: [get] }
  # A Role cannot limit this verb to a name.
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
{{- if .Values.pdb.create }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "raftkv.metadata" (list . $name) }}
spec:
  maxUnavailable: 1
  # Pods that wait must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ toJson $selector }}
{{- end }}
