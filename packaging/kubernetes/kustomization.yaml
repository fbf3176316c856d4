# In a copy of this folder:
#
#   pontoon secret
#   pontoon user add shop '~shop:*' --offline
#   kubectl apply -k .
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - nodes.yaml
  - proxies.yaml
  - init.yaml

# Where you have pushed the image of packaging/container: add `newName`.
images:
  - name: pontoon
    newTag: 0.3.0

# Not a ConfigMap: shards.toml contains password hashes.
secretGenerator:
  - name: pontoon
    files:
      - shards.toml
      - shards.secret

# Pods follow the files while they run. A new name would restart them all.
generatorOptions:
  disableNameSuffixHash: true
