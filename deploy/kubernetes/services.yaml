# The client service, which routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: caucus
spec:
  selector:
    app.kubernetes.io/name: caucus
  ports:
    - name: client
      port: 7400
      targetPort: client
---
# The headless service that gives each node a DNS name. Nodes must resolve each other before any of
# them is ready.
apiVersion: v1
kind: Service
metadata:
  name: caucus-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: caucus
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
