{{/* The fields that the pods of the StatefulSet and of the Jobs share. */}}
{{- define "caucus.pod" -}}
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- $pullSecrets := list }}
{{- range concat ((.Values.global).imagePullSecrets | default list) .Values.image.pullSecrets }}
  {{- $secret := . }}
  {{- if kindIs "map" . }}{{ $secret = .name }}{{ end }}
  {{- $pullSecrets = append $pullSecrets (dict "name" (include "caucus.text" (list "image.pullSecrets" $secret))) }}
{{- end }}
{{- with $pullSecrets }}
imagePullSecrets:
  {{- uniq . | toYaml | nindent 2 }}
{{- end }}
{{- range $field := list "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that all containers share. */}}
{{- define "caucus.container" -}}
image: {{ include "caucus.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{/* An environment variable from the downward API. The argument is (list NAME FIELD). */}}
{{- define "caucus.podField" -}}
- name: {{ first . }}
  valueFrom:
    fieldRef:
      fieldPath: {{ last . | quote }}
{{- end -}}

{{/* A map from each directory in /run/caucus to the Secret that it holds. */}}
{{- define "caucus.secrets" -}}
{{- $name := include "caucus.name" . -}}
cluster-secret: {{ include "caucus.secretName" . | quote }}
{{- if .Values.tls.client.enabled }}
client-tls: {{ .Values.tls.client.existingSecret | default (printf "%s-client-tls" $name) | quote }}
{{- end }}
{{- if ne .Values.tls.peer.mode "off" }}
peer-tls: {{ .Values.tls.peer.existingSecret | default (printf "%s-peer-tls" $name) | quote }}
{{- end }}
{{- if and .Values.backup.enabled .Values.backup.encryptionSecret }}
backup: {{ quote .Values.backup.encryptionSecret }}
{{- end }}
{{- end -}}

{{- define "caucus.secretMounts" -}}
{{- range $directory, $_ := . }}
- name: {{ $directory }}
  mountPath: /run/caucus/{{ $directory }}
  readOnly: true
{{- end }}
{{- end -}}
