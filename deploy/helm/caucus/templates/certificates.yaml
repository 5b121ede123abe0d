{{- include "caucus.normalize" . -}}
{{- $name := include "caucus.name" . -}}
{{- $pods := printf "*.%s-nodes.%s.svc" $name .Release.Namespace -}}
{{- $clientNames := list $pods -}}
{{- /* A client matches an IP address only against the certificate's IP addresses, never against its DNS names. */ -}}
{{- $addresses := list -}}
{{- range include "caucus.hostNames" (list . .Release.Namespace) | fromJsonArray -}}
  {{- if regexMatch "^[0-9.]+$|:" . -}}
    {{- $addresses = append $addresses . -}}
  {{- else -}}
    {{- $clientNames = append $clientNames . -}}
  {{- end -}}
{{- end -}}
{{- $dnsNames := dict "client" (uniq $clientNames) "peer" (list $pods) -}}
{{- $secrets := include "caucus.secrets" . | fromYaml -}}
{{- range $port, $tls := .Values.tls }}
{{- if and (hasKey $secrets (printf "%s-tls" $port)) $tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $port }}
  labels:
    {{- include "caucus.labels" $ | nindent 4 }}
spec:
  secretName: {{ $name }}-{{ $port }}-tls
  commonName: {{ $name }}-{{ $port }}
  # The wildcard covers every pod, so scaling requires no new certificate.
  dnsNames:
    {{- get $dnsNames $port | toYaml | nindent 4 }}
  {{- if and $addresses (eq $port "client") }}
  ipAddresses:
    {{- toYaml $addresses | nindent 4 }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    {{- toYaml $tls.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
