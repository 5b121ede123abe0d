# kubectl apply -k deploy/kubernetes
#
# To customize the deployment, create your own kustomization and list this one in its `resources`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs:
      app.kubernetes.io/name: caucus
      app.kubernetes.io/part-of: caucus
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
images:
  - name: caucus
    newTag: 0.1.0
