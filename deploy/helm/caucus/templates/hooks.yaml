{{- include "caucus.normalize" . -}}
{{- $name := include "caucus.name" . -}}
{{- $previous := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- $security := .Values.security -}}
{{- $jobs := dict "prepare" "pre-install,pre-upgrade" "pre-upgrade" "pre-install,pre-upgrade,pre-rollback" -}}
{{- $_ := set $jobs "record-creation" "post-install,post-upgrade" -}}
{{- if .Values.auth.enabled }}{{ $_ := set $jobs "enable-auth" "post-install,post-upgrade,post-rollback" }}{{ end -}}
{{- range $job, $events := $jobs }}
{{- with $ }}
{{- /* A Job uses either the Kubernetes API or the cluster's credentials. */}}
{{- $usesApi := has $job (list "prepare" "record-creation") }}
{{- $secrets := dict }}
{{- if not $usesApi }}
  {{- $secrets = omit (include "caucus.secrets" . | fromYaml) "backup" }}
  {{- if .Values.auth.enabled }}{{ $_ := set $secrets "auth" .Values.auth.existingSecret }}{{ end }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  labels:
    {{- include "caucus.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: {{ ternary "-1" "0" $usesApi | quote }}
    helm.sh/hook-output-log-policy: hook-failed
    # A failed Job stays, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ int .Values.hooks.timeoutSeconds }}
  template:
    metadata:
      # The Services and the disruption budget must not select this pod.
      labels:
        {{- merge (dict "app.kubernetes.io/name" (printf "%s-hook" $name)) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.hooks.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: {{ $usesApi }}
      {{- with ternary (printf "%s-hook" $name) .Values.serviceAccountName $usesApi }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "caucus.pod" . | nindent 6 }}
      {{- with .Values.nodeAffinity }}
      affinity:
        nodeAffinity:
          {{- toYaml . | nindent 10 }}
      {{- end }}
      containers:
        - name: {{ $job }}
          {{- include "caucus.container" . | nindent 10 }}
          args:
            - hook
            - {{ $job }}
            {{- if eq $job "prepare" }}
            - --statefulset={{ $name }}
            - --initial-pods={{ int .Values.replication }}
            {{- if not $security.existingSecret }}
            - --create-secret={{ include "caucus.secretName" . }}
            {{- end }}
            {{- else if eq $job "record-creation" }}
            - --statefulset={{ $name }}
            - --probes={{ include "caucus.initialProbes" . }}
            {{- else if eq $job "pre-upgrade" }}
            - --statefulset={{ $name }}
            - --replicas={{ int .Values.replicaCount }}
            - --previous-replicas={{ $previous }}
            - --probes={{ include "caucus.initialProbes" . }}
            {{- if or .Values.tls.client.enabled $security.plaintextClients $security.anonymousNetworks }}
            - --client-tls-is-chosen
            {{- end }}
            {{- if .Values.tls.client.requireCertificate }}
            - --requires-certificate
            {{- end }}
            {{- if not .Values.rollout.checkQuorum }}
            - --skip-quorum-check
            {{- end }}
            {{- end }}
          env:
            {{- include "caucus.podField" (list "POD_NAMESPACE" "metadata.namespace") | nindent 12 }}
            {{- if not $usesApi }}
            - name: CAUCUS_ENDPOINTS
              value: {{ include "caucus.initialEndpoints" . }}
            {{- include "caucus.credentials" . | nindent 12 }}
            {{- end }}
            {{- if eq $job "pre-upgrade" }}
            # The settings of the first pod, which the hook validates.
            - name: POD_NAME
              value: {{ $name }}-1
            - name: CAUCUS_NODE_ID
              value: "1"
            {{- include "caucus.settings" . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml .Values.hooks.resources | nindent 12 }}
          {{- with $secrets }}
          volumeMounts:
            {{- include "caucus.secretMounts" . | trim | nindent 12 }}
          {{- end }}
      {{- with $secrets }}
      volumes:
        {{- range $directory, $secret := . }}
        - name: {{ $directory }}
          secret:
            secretName: {{ quote $secret }}
            {{- if and (eq $job "pre-upgrade") (dig (trimSuffix "-tls" $directory) "issuerRef" false $.Values.tls) }}
            # cert-manager issues the first certificate after this Job.
            optional: true
            {{- end }}
        {{- end }}
      {{- end }}
{{- end }}
{{- end }}
