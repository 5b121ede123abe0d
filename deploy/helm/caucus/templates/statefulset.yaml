{{- include "caucus.normalize" . -}}
{{- include "caucus.validate" . -}}
{{- $name := include "caucus.name" . -}}
{{- $secrets := include "caucus.secrets" . | fromYaml -}}
{{- $backup := .Values.backup -}}
{{- $podIndex := "metadata.labels['apps.kubernetes.io/pod-index']" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "caucus.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicaCount }}
  serviceName: {{ $name }}-nodes
  # Ordinals start at 1, as node IDs do.
  ordinals:
    start: 1
  # The first start needs all pods at once. A rollout still replaces one pod at a time, but under this policy it may not check
  # the other pods first, so the preStop hook does.
  podManagementPolicy: Parallel
  # A margin between two pods of a rollout, in which clients reconnect and leaders are rebalanced.
  minReadySeconds: {{ int .Values.rollout.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "caucus.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "caucus.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "caucus.pod" . | nindent 6 }}
      # After the wait for a quorum, shutdown takes 5 s for endpoint removal, then at most 3 s for leadership transfers, 5 s for
      # clients and 75 s for storage.
      terminationGracePeriodSeconds: {{ add .Values.rollout.quorumWaitSeconds 90 }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        # Two nodes on one machine would fail together, and the cluster would lose its quorum.
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "caucus.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "caucus.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: {{ quote .Values.zones.topologyKey }}
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector:
            matchLabels:
              {{- include "caucus.selector" . | nindent 14 }}
      initContainers:
        - name: prepare-volume
          {{- include "caucus.container" . | nindent 10 }}
          args: [hook, prepare-volume, --ordinal=$(POD_INDEX), --initial-pods={{ int .Values.replication }}, --timeout=3s]
          env:
            {{- include "caucus.podField" (list "POD_NAMESPACE" "metadata.namespace") | nindent 12 }}
            {{- include "caucus.podField" (list "POD_INDEX" $podIndex) | nindent 12 }}
            - name: CAUCUS_NODE_DATA_DIR
              value: /var/lib/caucus/data
            - name: CAUCUS_ENDPOINTS
              value: {{ include "caucus.initialEndpoints" . }}
            {{- include "caucus.credentials" . | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/caucus
            {{- include "caucus.secretMounts" (pick $secrets "cluster-secret" "client-tls") | trim | nindent 12 }}
      containers:
        - name: caucus
          {{- include "caucus.container" . | nindent 10 }}
          args: [server]
          env:
            {{- include "caucus.podField" (list "POD_NAME" "metadata.name") | nindent 12 }}
            {{- include "caucus.podField" (list "POD_NAMESPACE" "metadata.namespace") | nindent 12 }}
            # The node ID that a new volume requests. The volume stores the ID that the cluster has accepted.
            {{- include "caucus.podField" (list "CAUCUS_NODE_ID" $podIndex) | nindent 12 }}
            # Empty if the pod lacks this label. Kubernetes sets the standard zone label from version 1.35.
            {{- include "caucus.podField" (list "CAUCUS_NODE_ZONE" (printf "metadata.labels['%s']" .Values.zones.podLabel)) | nindent 12 }}
            # Caches follow the memory request. Without a limit, they would otherwise follow the whole machine.
            - name: CAUCUS_NODE_MEMORY_BYTES
              valueFrom:
                resourceFieldRef:
                  resource: requests.memory
                  divisor: "1"
            {{- include "caucus.settings" . | nindent 12 }}
            # The command line in this container, for the preStop hook and `kubectl exec`.
            - name: CAUCUS_ENDPOINTS
              value: https://$(POD_NAME).{{ include "caucus.clientDomain" . }}:7400
            {{- include "caucus.credentials" . | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- if and $backup.enabled $backup.s3.existingSecret }}
          envFrom:
            - secretRef:
                name: {{ quote $backup.s3.existingSecret }}
          {{- end }}
          ports:
            - name: client
              containerPort: 7400
            - name: peer
              containerPort: 7401
            - name: probes
              containerPort: 7402
            {{- if .Values.dns.enabled }}
            - name: dns
              containerPort: 7403
              protocol: UDP
            - name: dns-tcp
              containerPort: 7403
              protocol: TCP
            {{- end }}
            {{- range .Values.extraPorts }}
            - name: {{ quote .name }}
              containerPort: {{ int .port }}
              protocol: {{ .protocol | default "TCP" }}
            {{- end }}
          # A pod is ready when its own replicas have caught up. Rollouts and the disruption budget rely on this.
          readinessProbe:
            httpGet:
              path: /readyz
              port: probes
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 2
          # Never /readyz: a restart does not help a node that is catching up or waiting for other nodes.
          livenessProbe:
            httpGet:
              path: /livez
              port: probes
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A hung node does not get the long wait for a quorum.
            terminationGracePeriodSeconds: 90
          lifecycle:
            preStop:
              exec:
                command: [caucus, hook, pre-stop, --quorum-wait={{ int .Values.rollout.quorumWaitSeconds }}s, --timeout=5s]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/caucus
            {{- include "caucus.secretMounts" $secrets | trim | nindent 12 }}
            {{- if and $backup.enabled $backup.existingClaim }}
            - name: backups
              mountPath: /var/lib/caucus-backups
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- range $directory, $secret := $secrets }}
        - name: {{ $directory }}
          secret:
            secretName: {{ quote $secret }}
        {{- end }}
        {{- if and $backup.enabled $backup.existingClaim }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote $backup.existingClaim }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    # The API server adds the type, and Argo CD would report its absence as a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with include "caucus.storageClass" . }}
        {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
