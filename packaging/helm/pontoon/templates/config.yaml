# Not a ConfigMap: shards.toml contains password hashes. Pods follow the file while they run.
apiVersion: v1
kind: Secret
metadata:
  name: pontoon
  labels: {{- include "pontoon.objectLabels" (list $ "config") | nindent 4 }}
{{- /*
A manual edit takes over the field in `data`, and Helm's server-side apply then fails with a conflict. `stringData` overwrites it.
Tools that render without a cluster get `data`, which they can compare with the live object.
*/}}
{{- if or (lookup "v1" "Secret" .Release.Namespace "pontoon") (lookup "v1" "Secret" .Release.Namespace .Values.clusterSecret) }}
stringData:
  shards.toml: {{ include "pontoon.shards" . | toJson }}
{{- else }}
data:
  shards.toml: {{ include "pontoon.shards" . | b64enc }}
{{- end }}
