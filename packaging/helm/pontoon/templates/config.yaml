# Not a ConfigMap: shards.toml contains password hashes. Pods follow the file while they run.
apiVersion: v1
kind: Secret
metadata:
  name: pontoon
data:
  shards.toml: {{ include "pontoon.shards" . | b64enc }}
