{{- if .Values.backup.enabled -}}
# The continuous backup. Its destination, credentials and flags are the variables in the Secret `{{ .Values.backup.secret }}`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pontoon-backup
  labels: {{- include "pontoon.objectLabels" (list $ "backup") | nindent 4 }}
spec:
  # A destination takes one backup process at a time.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ include "pontoon.labels" "backup" }}
  template:
    metadata: {{- include "pontoon.podMetadata" (list "backup" .Values.backup) | nindent 6 }}
    spec:
      # After SIGTERM it stores the last writes, and gives up by itself after 20 s without progress.
      terminationGracePeriodSeconds: 3600
      {{- include "pontoon.pod" (list . .Values.backup "pontoon") | nindent 6 }}
        - name: key
          secret: {secretName: {{ quote .Values.backup.keySecret }}, defaultMode: 0440, optional: true}
      containers:
        - name: backup
          {{- include "pontoon.containerImage" . | nindent 10 }}
          # No probes: the nodes watch the backup, and `pontoon status` reports its problems.
          args: [backup, --follow]
          env:
            {{- include "pontoon.env" .Values.backup | nindent 12 }}
            {{- include "pontoon.backupKeyVariable" .Values.backup | nindent 12 }}
          envFrom:
            - secretRef: {name: {{ quote .Values.backup.secret }}}
          {{- include "pontoon.container" (list $ "backup") | nindent 10 }}
            - {name: key, mountPath: /etc/pontoon-backup, readOnly: true}
{{- end }}
