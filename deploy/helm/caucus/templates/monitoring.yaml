{{- include "caucus.normalize" . -}}
{{- /* `prometheus` and `dashboards` are links to deploy/prometheus and deploy/grafana/dashboards. */ -}}
{{- $name := include "caucus.name" . -}}
{{- $job := .Values.monitoring.job -}}
{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "caucus.labelsWith" (list $ .labels) | nindent 4 }}
spec:
  # The headless service also lists the pods that are not ready.
  selector:
    matchLabels:
      {{- include "caucus.selector" $ | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: probes
      path: /metrics
      interval: {{ quote .interval }}
      relabelings:
        - action: replace
          targetLabel: job
          replacement: {{ quote $job }}
        # A pod keeps its name across restarts, unlike its address.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- end }}
{{- end }}
{{- with .Values.monitoring.alerts }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "caucus.labelsWith" (list $ .labels) | nindent 4 }}
spec:
  groups:
    {{- range $file := list "prometheus/rules.yml" "prometheus/alerts.yml" }}
    {{- $text := $.Files.Get $file | required (printf "%s is missing; the chart requires symbolic links" $file) }}
    {{- /* Alerts on recorded series need the job too, or they would fire once for each release. */}}
    {{- $text = regexReplaceAll "(expr: \\w+:\\w+:\\w+) " $text "${1}{job=\"caucus\"} " }}
    {{- ($text | replace "job=\"caucus\"" (printf "job=%q" $job) | fromYaml).groups | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.dashboards }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboards
  labels:
    {{- include "caucus.labelsWith" (list $ .labels) | nindent 4 }}
data:
  {{- range $path, $_ := $.Files.Glob "dashboards/*.json" }}
  caucus-{{ base $path }}: |
    {{- $.Files.Get $path | replace ": \"caucus\"" (printf ": %q" $job) | trim | nindent 4 }}
  {{- else }}
  {{- fail "the dashboards are missing; the chart requires symbolic links" }}
  {{- end }}
{{- end }}
{{- end }}
