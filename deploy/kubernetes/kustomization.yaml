# Generated from deploy/helm/caucus by deploy/helm/generate. Do not edit.
#
# Run `kubectl apply -k deploy/kubernetes`. To customize the deployment, create your own kustomization and list this one in its
# `resources`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - disruption.yaml
  - services.yaml
  - statefulset.yaml
images:
  - name: caucus
    newTag: 0.6.0
