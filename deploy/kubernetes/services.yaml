# Generated from deploy/helm/caucus by deploy/helm/generate. Do not edit.
# The client service, which routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: "caucus"
  labels:
    app.kubernetes.io/name: "caucus"
    app.kubernetes.io/part-of: caucus
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "caucus"
  ports:
    - name: client
      port: 7400
      targetPort: client
---
# The headless service that gives each node a DNS name. Nodes must resolve each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: caucus-nodes
  labels:
    app.kubernetes.io/name: "caucus"
    app.kubernetes.io/part-of: caucus
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "caucus"
  ports:
    - name: client
      port: 7400
      targetPort: client
    - name: peer
      port: 7401
      targetPort: peer
    - name: probes
      port: 7402
      targetPort: probes
