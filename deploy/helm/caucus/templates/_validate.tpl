{{/* The rules that relate several values, or a value and the installed release. */}}
{{- define "caucus.validate" -}}
{{- $name := include "caucus.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) -}}
  {{- fail (printf "the name %q must be a DNS label of at most 45 characters that starts with a letter; set fullnameOverride" $name) -}}
{{- end -}}
{{- if lt (int .Values.replicaCount) (int .Values.replication) -}}
  {{- fail (printf "replicaCount must be at least replication (%d)" (int .Values.replication)) -}}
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
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) -}}
  {{- fail "auth.enabled requires auth.existingSecret, a Secret with the key `password`" -}}
{{- end -}}
{{- if and .Values.backup.enabled (eq (empty .Values.backup.s3.url) (empty .Values.backup.existingClaim)) -}}
  {{- fail "backup.enabled requires exactly one of backup.s3.url and backup.existingClaim" -}}
{{- end -}}
{{- if hasKey .Values.podLabels "app.kubernetes.io/name" -}}
  {{- fail "podLabels must not set app.kubernetes.io/name, which is the selector" -}}
{{- end -}}
{{- range .Values.extraPorts -}}
  {{- if or (has .name (list "client" "peer" "probes")) (has (int .port) (list 7400 7401 7402)) -}}
    {{- fail "extraPorts must not use the names client, peer and probes, or the ports 7400 to 7402" -}}
  {{- end -}}
  {{- if and ($.Values.dns).enabled (or (has .name (list "dns" "dns-tcp")) (eq (int .port) 7403)) -}}
    {{- fail "with dns.enabled, extraPorts must not use the names dns and dns-tcp, or the port 7403" -}}
  {{- end -}}
{{- end -}}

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
{{- end -}}
{{- end -}}
