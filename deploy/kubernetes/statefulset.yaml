# Generated from deploy/helm/caucus by deploy/helm/generate. Do not edit.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "caucus"
  labels:
    app.kubernetes.io/name: "caucus"
    app.kubernetes.io/part-of: caucus
spec:
  replicas: 3
  serviceName: caucus-nodes
  # Ordinals start at 1, as node IDs do.
  ordinals:
    start: 1
  # The first start needs all pods at once. A rollout still replaces one pod at a time, but under this policy it may not check
  # the other pods first, so the preStop hook does.
  podManagementPolicy: Parallel
  # A margin between two pods of a rollout, in which clients reconnect and leaders are rebalanced.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: "caucus"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: "caucus"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 7400
        runAsNonRoot: true
        runAsUser: 7400
        seccompProfile:
          type: RuntimeDefault
      # After the wait for a quorum, shutdown takes 5 s for endpoint removal, then at most 3 s for leadership transfers, 5 s for
      # clients and 75 s for storage.
      terminationGracePeriodSeconds: 3690
      affinity:
        # Two nodes on one machine would fail together, and the cluster would lose its quorum.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: "caucus"
      topologySpreadConstraints:
        - topologyKey: "topology.kubernetes.io/zone"
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: "caucus"
      initContainers:
        - name: prepare-volume
          image: "caucus:0.6.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          args: [hook, prepare-volume, --ordinal=$(POD_INDEX), --initial-pods=3, --timeout=3s]
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.namespace"
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"
            - name: CAUCUS_NODE_DATA_DIR
              value: /var/lib/caucus/data
            - name: CAUCUS_ENDPOINTS
              value: https://caucus-1.caucus-nodes.$(POD_NAMESPACE).svc:7400,https://caucus-2.caucus-nodes.$(POD_NAMESPACE).svc:7400,https://caucus-3.caucus-nodes.$(POD_NAMESPACE).svc:7400
            - name: CAUCUS_SECRET
              value: /run/caucus/cluster-secret/cluster.secret
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/caucus
            - name: cluster-secret
              mountPath: /run/caucus/cluster-secret
              readOnly: true
      containers:
        - name: caucus
          image: "caucus:0.6.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          args: [server]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.name"
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.namespace"
            # The node ID that a new volume requests. The volume stores the ID that the cluster has accepted.
            - name: CAUCUS_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"
            # Empty if the pod lacks this label. Kubernetes sets the standard zone label from version 1.35.
            - name: CAUCUS_NODE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: "metadata.labels['topology.kubernetes.io/zone']"
            # Caches follow the memory request. Without a limit, they would otherwise follow the whole machine.
            - name: CAUCUS_NODE_MEMORY_BYTES
              valueFrom:
                resourceFieldRef:
                  resource: requests.memory
                  divisor: "1"
            # A pod that has lost its volume joins under a new ID and replaces its former node.
            - name: CAUCUS_CLUSTER_REJOIN_AFTER_DATA_LOSS
              value: "true"
            # The time until which pods with empty volumes may create the cluster. Without the ConfigMap, the secret file decides.
            - name: CAUCUS_CLUSTER_CREATE_BEFORE
              valueFrom:
                configMapKeyRef:
                  name: caucus-creation
                  key: createBefore
                  optional: true
            - name: CAUCUS_NODE_DATA_DIR
              value: /var/lib/caucus/data
            - name: CAUCUS_SECURITY_SECRET_FILE
              value: /run/caucus/cluster-secret/cluster.secret
            - name: CAUCUS_SECURITY_HOST_NAMES
              value: '["caucus","caucus.$(POD_NAMESPACE)","caucus.$(POD_NAMESPACE).svc","caucus.$(POD_NAMESPACE).svc.cluster.local","caucus-nodes","caucus-nodes.$(POD_NAMESPACE)","caucus-nodes.$(POD_NAMESPACE).svc","caucus-nodes.$(POD_NAMESPACE).svc.cluster.local"]'
            # These addresses accept IPv6 and IPv4, and also work on a kernel without IPv6.
            - name: CAUCUS_LISTEN_CLIENT
              value: "[::]:7400"
            - name: CAUCUS_LISTEN_PEER
              value: "[::]:7401"
            # Plain HTTP for the kubelet and Prometheus, also when the client port requires certificates.
            - name: CAUCUS_LISTEN_PROBES
              value: "[::]:7402"
            - name: CAUCUS_LISTEN_ADVERTISE_CLIENT
              value: $(POD_NAME).caucus-nodes.$(POD_NAMESPACE).svc:7400
            - name: CAUCUS_LISTEN_ADVERTISE_PEER
              value: $(POD_NAME).caucus-nodes:7401
            # No setting depends on the number of pods, so scaling restarts none of them.
            - name: CAUCUS_CLUSTER_INITIAL_PLACEMENT
              value: >-
                [
                { id = 1, peer = "caucus-1.caucus-nodes:7401" },
                { id = 2, peer = "caucus-2.caucus-nodes:7401" },
                { id = 3, peer = "caucus-3.caucus-nodes:7401" },
                ]
            - name: CAUCUS_CLUSTER_INITIAL_NODES
              value: "3"
            - name: CAUCUS_CLUSTER_REPLICATION
              value: "3"
            - name: CAUCUS_HISTORY_KEEP_SECONDS
              value: "14400"
            - name: CAUCUS_HISTORY_KEEP_REVISIONS
              value: "0"
            # The command line in this container, for the preStop hook and `kubectl exec`.
            - name: CAUCUS_ENDPOINTS
              value: https://$(POD_NAME).caucus-nodes.$(POD_NAMESPACE).svc:7400
            - name: CAUCUS_SECRET
              value: /run/caucus/cluster-secret/cluster.secret
          ports:
            - name: client
              containerPort: 7400
            - name: peer
              containerPort: 7401
            - name: probes
              containerPort: 7402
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
                command: [caucus, hook, pre-stop, --quorum-wait=3600s, --timeout=5s]
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/caucus
            - name: cluster-secret
              mountPath: /run/caucus/cluster-secret
              readOnly: true
      volumes:
        - name: cluster-secret
          secret:
            secretName: "caucus-secret"
  volumeClaimTemplates:
    # The API server adds the type, and Argo CD would report its absence as a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: "10Gi"
