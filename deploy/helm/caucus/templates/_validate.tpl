{{/* The rules that relate several values, or a value and the installed release. */}}
{{- define "caucus.validate" -}}
{{- $name := include "caucus.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) -}}
  {{- fail (printf "the name %q must be a DNS label of at most 45 characters that starts with a letter; set fullnameOverride" $name) -}}
{{- end -}}
{{- if lt (int .Values.replicaCount) (int .Values.replication) -}}
  {{- fail (printf "replicaCount must be at least replication (%d)" (int .Values.replication)) -}}
{{- end -}}
{{- $image := include "caucus.image" . -}}
{{- $reference := `^(([-.A-Za-z0-9]+|\[[:0-9a-fA-F]+\])(:[0-9]+)?/)?[a-z0-9]+((\.|__?|-+|/)[a-z0-9]+)*` -}}
{{- if not (regexMatch (print $reference `(:\w[-.\w]{0,127})?(@sha256:[0-9a-f]{64})?$`) $image) -}}
  {{- $advice := "image.repository is a lower-case name without a scheme or a tag, and the tag belongs in image.tag" -}}
  {{- fail (printf "the image %q is invalid: %s" $image $advice) -}}
{{- end -}}
{{- include "caucus.validateResources" (list "resources" .Values.resources) -}}
{{- include "caucus.validateResources" (list "hooks.resources" .Values.hooks.resources) -}}
{{- if and .Values.podSecurityContext.runAsNonRoot (eq (toJson .Values.podSecurityContext.runAsUser) "0") -}}
  {{- fail "podSecurityContext.runAsUser 0 requires podSecurityContext.runAsNonRoot false" -}}
{{- end -}}

{{- range $port, $isEnabled := dict "client" .Values.tls.client.enabled "peer" (ne .Values.tls.peer.mode "off") -}}
  {{- $tls := get $.Values.tls $port -}}
  {{- if and $isEnabled (eq (empty $tls.existingSecret) (empty $tls.issuerRef)) -}}
    {{- fail (printf "tls.%s requires exactly one of existingSecret and issuerRef" $port) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.tls.client.requireCertificate (not .Values.tls.client.enabled) -}}
  {{- fail "tls.client.requireCertificate requires tls.client.enabled" -}}
{{- end -}}
{{- $isPeerPortOpen := has "peers" .Values.security.open -}}
{{- if and (has .Values.tls.peer.mode (list "accept" "use")) (not $isPeerPortOpen) -}}
  {{- fail (printf "tls.peer.mode %q accepts plaintext peers, so security.open must list `peers`" .Values.tls.peer.mode) -}}
{{- end -}}
{{- if not (has "root" ((.Values.extraConfig.tls).client_names | default (list "root") | toJson | splitList "\"")) -}}
  {{- fail "extraConfig.tls.client_names must be a list with `root`, the name in the certificate of the hooks" -}}
{{- end -}}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) -}}
  {{- fail "auth.enabled requires auth.existingSecret, a Secret with the key `password`" -}}
{{- end -}}
{{- if and .Values.backup.enabled (eq (empty .Values.backup.s3.url) (empty .Values.backup.existingClaim)) -}}
  {{- fail "backup.enabled requires exactly one of backup.s3.url and backup.existingClaim" -}}
{{- end -}}
{{- if hasKey .Values.podLabels "app.kubernetes.io/name" -}}
  {{- fail "podLabels must not set app.kubernetes.io/name, which is the selector" -}}
{{- end -}}
{{- if and (gt (len .Values.service.ipFamilies) 1) (not (hasSuffix "DualStack" .Values.service.ipFamilyPolicy)) -}}
  {{- fail "two service.ipFamilies require the service.ipFamilyPolicy PreferDualStack or RequireDualStack" -}}
{{- end -}}
{{- $ports := list -}}
{{- range .Values.extraPorts -}}
  {{- $port := printf "%d/%s" (int .port) (.protocol | default "TCP") -}}
  {{- if or (has .name $ports) (has $port $ports) -}}
    {{- fail (printf "extraPorts: the name %s or the port %s occurs twice" .name $port) -}}
  {{- end -}}
  {{- $ports = concat $ports (list .name $port) -}}
  {{- if or (has .name (list "client" "peer" "probes")) (has (int .port) (list 7400 7401 7402)) -}}
    {{- fail "extraPorts must not use the names client, peer and probes, or the ports 7400 to 7402" -}}
  {{- end -}}
  {{- if and $.Values.dns.enabled (or (has .name (list "dns" "dns-tcp")) (eq (int .port) 7403)) -}}
    {{- fail "with dns.enabled, extraPorts must not use the names dns and dns-tcp, or the port 7403" -}}
  {{- end -}}
{{- end -}}
{{- $volumes := include "caucus.secrets" . | fromYaml | keys | concat (list "data") -}}
{{- if and .Values.backup.enabled .Values.backup.existingClaim }}{{ $volumes = append $volumes "backups" }}{{ end -}}
{{- range .Values.extraVolumes -}}
  {{- if has .name $volumes }}{{ fail (printf "extraVolumes: the pod already has a volume %s" .name) }}{{ end -}}
  {{- $volumes = append $volumes .name -}}
{{- end -}}
{{- range .Values.extraVolumeMounts -}}
  {{- if not (has .name $volumes) }}{{ fail (printf "extraVolumeMounts: extraVolumes has no volume %s" .name) }}{{ end -}}
{{- end -}}

{{- /* `lookup` is empty under `helm template` and Argo CD, so the pre-upgrade hook checks these rules as well. */ -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $installed := dict "CAUCUS_TLS_PEERS" "off" "CAUCUS_CLUSTER_REPLICATION" "3" -}}
  {{- range (first .spec.template.spec.containers).env }}{{ $_ := set $installed .name .value }}{{ end -}}
  {{- if ne (int $installed.CAUCUS_CLUSTER_REPLICATION) (int $.Values.replication) -}}
    {{- fail (printf "replication is fixed at %s for this cluster" $installed.CAUCUS_CLUSTER_REPLICATION) -}}
  {{- end -}}
  {{- $steps := dict "off" 0 "accept" 1 "use" 2 "only" 3 -}}
  {{- $from := $installed.CAUCUS_TLS_PEERS -}}
  {{- if not (has (int (sub (get $steps $from) (get $steps $.Values.tls.peer.mode))) (list -1 0 1)) -}}
    {{- fail (printf "tls.peer.mode is %q, and changes by one step per upgrade: off, accept, use, only" $from) -}}
  {{- end -}}
  {{- if and (eq $from "accept") (eq $.Values.tls.peer.mode "off") (not $isPeerPortOpen) -}}
    {{- fail "tls.peer.mode is \"accept\", so the running pods dial in plaintext, and security.open must list `peers`" -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* The argument is (list PATH RESOURCES). */}}
{{- define "caucus.validateResources" -}}
{{- $path := first . -}}
{{- $amounts := dict -}}
{{- range $kind, $quantities := pick (last .) "limits" "requests" -}}
  {{- range $resource, $quantity := $quantities -}}
    {{- if kindIs "invalid" $quantity }}{{ $_ := unset $quantities $resource }}{{ continue }}{{ end -}}
    {{- $field := printf "%s.%s.%s" $path $kind $resource -}}
    {{- $amount := include "caucus.thousandths" (list $field $quantity) | float64 -}}
    {{- if and (eq $resource "memory") (gt $amount 0.0) (lt $amount (mulf 16 1048576 1000)) -}}
      {{- fail (printf "%s: %v is less than the minimum of 16Mi" $field $quantity) -}}
    {{- end -}}
    {{- /* The keys are sorted, so the limits come first. */ -}}
    {{- if and (hasKey $amounts $resource) (gt $amount (get $amounts $resource | float64)) -}}
      {{- fail (printf "%s: %v exceeds the limit; lower the request or raise the limit" $field $quantity) -}}
    {{- end -}}
    {{- $_ := set $amounts $resource $amount -}}
  {{- end -}}
{{- end -}}
{{- end -}}
