# What is installed, for the hook of the next change. `lookup` cannot provide that: it finds nothing under `helm template` or
# Argo CD, and a rollback runs a hook that was rendered long before.
apiVersion: v1
kind: Secret
metadata:
  name: pontoon-release
  labels: {{- include "pontoon.objectLabels" (list $ "config") | nindent 4 }}
data:
  node-count: {{ int .Values.nodes.count | toString | b64enc }}
  restoring: {{ .Values.restore.enabled | default false | toString | b64enc }}
  revision: {{ toString .Release.Revision | b64enc }}
