# In a copy of this folder:
#
#   pontoon secret
#   pontoon user add shop '~shop:*' --offline
#   kubectl apply -k .
#
# After a later change to the image or to nodes.yaml, also run ./update-nodes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - nodes.yaml
  - proxies.yaml
  # To create the cluster from a backup, list restore.yaml instead.
  - init.yaml
  # Needs the Secret `pontoon-backup`.
  # - backup.yaml
  # Needs the Secret `pontoon-dashboard` below.
  # - dashboard.yaml

# Lets nodes share a machine, only for trying Pontoon on fewer than three. Uncomment it before the first `apply`.
# patches:
#   - target: {kind: StatefulSet}
#     patch: |
#       - {op: remove, path: /spec/template/spec/affinity}
#       - {op: replace, path: /spec/template/spec/containers/0/resources/requests, value: {cpu: 100m, memory: 192Mi}}

# Where you have pushed the image of packaging/container: add `newName`.
images:
  - name: pontoon
    newTag: 0.10.0

# Not a ConfigMap: shards.toml contains password hashes.
secretGenerator:
  - name: pontoon
    files:
      - shards.toml
      - shards.secret
  # The dashboard's access key. Create it with `(umask 077; openssl rand -hex 32 > dashboard.key)`.
  # - name: pontoon-dashboard
  #   files:
  #     - key=dashboard.key

# Pods follow the files while they run. A new name would restart them all.
generatorOptions:
  disableNameSuffixHash: true
  labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: config, app.kubernetes.io/instance: pontoon}
