{{/* What the chart refuses beyond its schema. Under "helm template", lookup finds nothing, so only the values are checked. */}}

{{- define "raftkv.checkValues" -}}
{{- $name := include "raftkv.name" . -}}
{{- $rbac := .Values.auth.rbac -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) -}}
  {{- fail (printf "the name %s must begin with a letter, and have at most 45 letters, digits and dashes: set fullnameOverride" $name) -}}
{{- end -}}
{{- if and .Values.tls.existingSecret .Values.tls.certManager.enabled -}}
  {{- fail "tls.existingSecret and tls.certManager.enabled exclude each other" -}}
{{- end -}}
{{- if and .Values.tls.caSecret (not .Values.tls.existingSecret) (not (and .Values.tls.certManager.enabled .Values.tls.certManager.issuerRef)) -}}
  {{- fail "tls.caSecret needs tls.existingSecret, or tls.certManager with an issuerRef" -}}
{{- end -}}
{{- if and $rbac.rootPassword $rbac.existingSecret -}}
  {{- fail "auth.rbac.rootPassword and auth.rbac.existingSecret exclude each other" -}}
{{- end -}}
{{- if and .Values.backup.enabled (not .Values.backup.archive) (not .Values.backup.persistence.enabled) -}}
  {{- fail "the backup needs backup.archive or backup.persistence.enabled" -}}
{{- end -}}
{{- range $key, $restore := .Values.restore -}}
  {{- if and $restore.source (not (hasPrefix "s3://" ($restore.source | default ""))) (not $restore.existingClaim) -}}
    {{- fail (printf "a path in restore.%s.source needs restore.%s.existingClaim" $key $key) -}}
  {{- end -}}
  {{- if and $restore (not $.Values.recover) -}}
    {{- fail (printf "the values of restore.%s act only with an order: remove them, or set recover=%s:restore" $key $key) -}}
  {{- end -}}
{{- end -}}
{{- if .Values.follow.source -}}
  {{- if or $rbac.create $rbac.rootPassword $rbac.existingSecret -}}
    {{- fail "a standby gets the users of its source, so it takes no root password: give that of the source in follow.passwordSecret" -}}
  {{- end -}}
  {{- if and (include "raftkv.needsLogin" .) (not .Values.follow.passwordSecret) -}}
    {{- fail "this standby would serve clients without a certificate or a password: set follow.passwordSecret, or auth.rbac.allowNoneAuthentication=true" -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Checks an installation that has no StatefulSet yet. */}}
{{- define "raftkv.checkInstall" -}}
{{- $name := include "raftkv.name" . -}}
{{- if .Release.IsUpgrade }}{{ include "raftkv.checkRename" . }}{{ end -}}
{{- range include "raftkv.unknownSecurityFields" . | fromJsonArray -}}
  {{- fail (printf "podSecurityContext.%s is no field of a pod's securityContext" .) -}}
{{- end -}}
{{- $cluster := dig "data" "clusterId" "" (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-cluster")) -}}
{{- if and $cluster (gt (int .Values.replicaCount) 0) (ne $cluster (regexFind "^[^:@]*" .Values.recover)) -}}
  {{- $mayHaveData := false -}}
  {{- $hasClaims := false -}}
  {{- range include "raftkv.podNames" . | fromJsonArray -}}
    {{- $holder := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" .) -}}
    {{- if and $holder (not $holder.metadata.deletionTimestamp) }}{{ $hasClaims = true }}{{ end -}}
    {{- if not $.Values.persistence.enabled }}{{ $holder = lookup "v1" "Pod" $.Release.Namespace . }}{{ end -}}
    {{- if and $holder (not $holder.metadata.deletionTimestamp) }}{{ $mayHaveData = true }}{{ end -}}
  {{- end -}}
  {{- if and $hasClaims (not $mayHaveData) -}}
    {{- fail (printf "an earlier cluster has left its volume claims. To keep its data, set %spersistence.enabled=true. To start afresh, follow \"Uninstalling\" in the manual" (include "raftkv.valuesPrefix" .)) -}}
  {{- else if not $mayHaveData -}}
    {{- fail (cat
      (printf "the ConfigMap %s-cluster is left from an earlier cluster whose volume claims are gone, so the pods would wait for its data." $name)
      (printf "To start afresh, run \"kubectl delete configmap %s-cluster -n %s\", and install again." $name .Release.Namespace)
      (printf "To keep the data, bring the claims back, or restore the backup with --set %srecover=%s:restore" (include "raftkv.valuesPrefix" .) $cluster)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Refuses an upgrade if the members' StatefulSet exists under another name. Helm would delete it, and the new pods would get new claims.
A release can have this chart as several subcharts, which differ in the prefix of their values.
*/}}
{{- define "raftkv.checkRename" -}}
{{- $prefix := include "raftkv.valuesPrefix" . -}}
{{- range get (lookup "apps/v1" "StatefulSet" .Release.Namespace "") "items" | default list -}}
  {{- $isOfRelease := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name -}}
  {{- if and $isOfRelease (eq (dig "metadata" "annotations" "raftkv/values-prefix" "none" .) $prefix) -}}
    {{- fail (cat
      (printf "this upgrade would rename the StatefulSet %s to %s, which replaces its pods with empty ones." .metadata.name (include "raftkv.name" $))
      (printf "Keep the earlier nameOverride and fullnameOverride, or set %sfullnameOverride=%s." $prefix .metadata.name)
      "For another name, restore the backup into a new installation") -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Takes a list of the context and the StatefulSet that exists. */}}
{{- define "raftkv.checkChange" -}}
{{- $root := first . -}}
{{- $live := last . -}}
{{- if ne $live.spec.serviceName (include "raftkv.headless" $root) -}}
  {{- fail (printf "the StatefulSet has the Service %s, which cannot change: a cluster from kubernetes.yaml needs the values of adopt.yaml" $live.spec.serviceName) -}}
{{- end -}}
{{- /* Kubernetes refuses another selector, but only after Helm has changed the Services, which then select no pod. */ -}}
{{- $app := dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" $live -}}
{{- if and $app (ne $app (include "raftkv.app" $root)) -}}
  {{- fail (printf "the StatefulSet selects its pods by the name %s, which cannot change: set %snameOverride=%s" $app (include "raftkv.valuesPrefix" $root) $app) -}}
{{- end -}}
{{- end }}

{{/*
Refuses a rollout that would delete the last copy of the data. Takes a list of the context and the checksum of the new pod template.
From 1.37 on, Kubernetes deletes all outdated pods that are not available at once (MaxUnavailableStatefulSet), and a survivor that
waits for a recovery is not available. Earlier versions delete the last pod, which may be the survivor.
A pod is available only minReadySeconds after it has become ready, so readyReplicas would not do.
*/}}
{{- define "raftkv.checkRolloutWithoutVolumes" -}}
{{- $root := first . -}}
{{- $name := include "raftkv.name" $root -}}
{{- $live := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name -}}
{{- $size := dig "spec" "replicas" 0 $live | int -}}
{{- $isRollout := and $size (ne (last .) (dig "metadata" "annotations" "raftkv/pod-checksum" "" $live)) -}}
{{- if and $isRollout (lookup "v1" "ConfigMap" $root.Release.Namespace (print $name "-cluster")) -}}
  {{- $hasPods := false -}}
  {{- range include "raftkv.podNames" $root | fromJsonArray -}}
    {{- if lookup "v1" "Pod" $root.Release.Namespace . }}{{ $hasPods = true }}{{ end -}}
  {{- end -}}
  {{- $available := dig "status" "availableReplicas" 0 $live | int -}}
  {{- $danger := "this upgrade would replace pods that have no volumes, and could delete the last copy of the data" -}}
  {{- $scale := printf "kubectl scale statefulset %s -n %s --replicas" $name $root.Release.Namespace -}}
  {{- $giveUp := printf "To give up the data in the pods instead, run \"%s=0\" first" $scale -}}
  {{- if and $hasPods (lt $size 3) -}}
    {{- fail (printf "%s: there are fewer than three members. Run \"%s=3\", and upgrade when all pods are ready. %s" $danger $scale $giveUp) -}}
  {{- else if and $hasPods (le (mul 2 $available) $size) -}}
    {{- fail (cat
      (printf "%s: only %d of %d pods are available." $danger $available $size)
      "Upgrade when a majority has been ready for 10 s. If the cluster needs a recovery, first run the command in the pods' logs."
      $giveUp) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* An order from "kubectl annotate" stays until the value "recover" changes. Helm 4 would refuse to put the earlier one back. */}}
{{- define "raftkv.order" -}}
{{- $name := include "raftkv.name" . -}}
{{- $notes := dig "metadata" "annotations" dict (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{ and (eq .Values.recover (get $notes "raftkv/recover-value")) (hasKey $notes "raftkv/recover") | ternary (get $notes "raftkv/recover") .Values.recover }}
{{- end }}

{{/* Returns JSON: "size" is the number of pods, and "last" is the last known one above 0. */}}
{{- define "raftkv.sizes" -}}
{{- $name := include "raftkv.name" . -}}
{{- $size := int .Values.replicaCount -}}
{{- $last := 0 -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $notes := .metadata.annotations | default dict -}}
  {{- $live := int .spec.replicas -}}
  {{- $last = $live | default (get $notes "raftkv/last-size" | int) -}}
  {{- $cluster := dig "data" "clusterId" "" (lookup "v1" "ConfigMap" $.Release.Namespace (print $name "-cluster")) -}}
  {{- $isNewOrder := and $cluster (eq $cluster (regexFind "^[^:@]*" $.Values.recover)) (ne (include "raftkv.order" $) (get $notes "raftkv/recover")) -}}
  {{- $isSameCount := eq $size (get $notes "raftkv/replica-count" | default "3" | int) -}}
  {{- $hasCluster := or $.Values.fromManifests $cluster -}}
  {{- if $isNewOrder -}}
    {{- /* The cluster is replaced, so any size is safe. */ -}}
  {{- else if and $isSameCount (eq $live 0) -}}
    {{- /* Only replicaCount=0 keeps a cluster stopped. Otherwise --wait would succeed without any member. */ -}}
    {{- if $size }}{{ $size = $last | default $size }}{{ end -}}
  {{- else if $isSameCount -}}
    {{- /* Three voters stay after "kubectl scale" to 1 or 2, and need their pods back. */ -}}
    {{- if not (and (has $live (list 1 2)) (ge $size 3)) }}{{ $size = $live }}{{ end -}}
  {{- else if and $hasCluster (gt $size 0) (ge $last 3) -}}
    {{- if lt $size 3 -}}
      {{- fail (printf "a cluster of %d members does not shrink below 3: for a smaller one, restore its backup into a new installation" $last) -}}
    {{- else if and (eq $live 0) (le (mul 2 $size) $last) -}}
      {{- fail (printf "%d pods are no majority of the %d stopped members: set replicaCount=%d first" $size $last $last) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{ dict "size" $size "last" ($size | default $last) | toJson }}
{{- end }}
