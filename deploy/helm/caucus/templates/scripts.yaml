apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "caucus.name" . }}-scripts
  labels:
    {{- include "caucus.labels" . | nindent 4 }}
data:
  {{- range $file := list "prepare-volume.sh" "pre-stop.sh" }}
  {{ $file }}: |
    {{- include "caucus.script" (list $ $file) | nindent 4 }}
  {{- end }}
