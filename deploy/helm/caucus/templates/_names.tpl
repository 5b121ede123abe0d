{{- define "caucus.name" -}}
{{- $default := ternary .Release.Name (printf "%s-caucus" .Release.Name) (contains "caucus" .Release.Name) -}}
{{- .Values.fullnameOverride | default $default -}}
{{- end -}}

{{/* A selector is immutable, and the plain manifests select by this one label. Its value therefore identifies the release. */}}
{{- define "caucus.selector" -}}
app.kubernetes.io/name: {{ include "caucus.name" . | quote }}
{{- end -}}

{{- define "caucus.labels" -}}
{{ include "caucus.selector" . }}
app.kubernetes.io/part-of: caucus
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end -}}

{{/* The common labels and further ones. The argument is (list ROOT LABELS). */}}
{{- define "caucus.labelsWith" -}}
{{- merge (include "caucus.labels" (first .) | fromYaml) (last . | default dict) | toYaml -}}
{{- end -}}

{{/* The domain of the pods' names, in a form that Kubernetes expands in an environment variable. */}}
{{- define "caucus.clientDomain" -}}
{{ include "caucus.name" . }}-nodes.$(POD_NAMESPACE).svc
{{- end -}}

{{/* A wildcard certificate requires at least two labels after the asterisk, so `tls.peer` uses the longer names. */}}
{{- define "caucus.peerDomain" -}}
{{- if eq .Values.tls.peer.mode "off" -}}
{{ include "caucus.name" . }}-nodes
{{- else -}}
{{ include "caucus.clientDomain" . }}
{{- end -}}
{{- end -}}

{{- define "caucus.secretName" -}}
{{- .Values.security.existingSecret | default (printf "%s-secret" (include "caucus.name" .)) -}}
{{- end -}}

{{/* The names by which clients reach the Services, as a JSON list. The argument is (list ROOT NAMESPACE). */}}
{{- define "caucus.hostNames" -}}
{{- $root := first . -}}
{{- $names := list -}}
{{- range $service := list (include "caucus.name" $root) (printf "%s-nodes" (include "caucus.name" $root)) -}}
  {{- $long := printf "%s.%s" $service (last $) -}}
  {{- $names = concat $names (list $service $long (printf "%s.svc" $long) (printf "%s.svc.%s" $long $root.Values.clusterDomain)) -}}
{{- end -}}
{{- concat $names $root.Values.security.hostNames $root.Values.tls.client.extraDnsNames | uniq | toJson -}}
{{- end -}}

{{/* The address families of a Service. */}}
{{- define "caucus.ipFamilies" -}}
{{- range $field := list "ipFamilyPolicy" "ipFamilies" }}
{{- with get $.Values.service $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The URLs of the initial pods' probe ports. */}}
{{- define "caucus.initialProbes" -}}
{{- range $index := until (int .Values.replication) -}}
{{- if $index }},{{ end -}}
http://{{ include "caucus.name" $ }}-{{ add1 $index }}.{{ include "caucus.clientDomain" $ }}:7402
{{- end -}}
{{- end -}}

{{/* The client URLs of the initial pods, which no scale-down removes. */}}
{{- define "caucus.initialEndpoints" -}}
{{- range $index := until (int .Values.replication) -}}
{{- if $index }},{{ end -}}
https://{{ include "caucus.name" $ }}-{{ add1 $index }}.{{ include "caucus.clientDomain" $ }}:7400
{{- end -}}
{{- end -}}
