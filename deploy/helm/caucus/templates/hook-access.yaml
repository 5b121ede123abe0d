{{- include "caucus.normalize" . -}}
{{- $name := include "caucus.name" . -}}
{{- $claims := list -}}
{{- range until (int .Values.replication) }}{{ $claims = append $claims (printf "data-%s-%d" $name (add1 .)) }}{{ end -}}
{{- define "caucus.accessMetadata" -}}
metadata:
  name: {{ include "caucus.name" . }}-hook
  labels:
    {{- include "caucus.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,post-install,post-upgrade
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}
# The identity of the Jobs `prepare` and `record-creation`, which is deleted when they have succeeded.
apiVersion: v1
kind: ServiceAccount
{{ include "caucus.accessMetadata" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "caucus.accessMetadata" . }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-creation], verbs: [get, patch]}
  # Kubernetes cannot restrict `create` to a name.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  {{- if not .Values.security.existingSecret }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ include "caucus.secretName" . }}], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "caucus.accessMetadata" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hook}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-hook, namespace: {{ quote .Release.Namespace }}}
