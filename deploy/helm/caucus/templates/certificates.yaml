{{- $name := include "caucus.name" . -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $pods := printf "*.%s-nodes.%s.svc" $name .Release.Namespace -}}
{{- $clientNames := list $pods $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) -}}
{{- $dnsNames := dict "client" (concat $clientNames .Values.tls.client.extraDnsNames | uniq) "peer" (list $pods) -}}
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
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    {{- toYaml $tls.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
