# For clients: any node that is ready.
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
# Names of single nodes, for each other. They need them before any is ready.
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
