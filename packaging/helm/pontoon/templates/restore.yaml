{{- if and .Values.restore.enabled (not .Values.restore.manual) -}}
{{- $template := include "pontoon.restorePod" . -}}
# Creates the cluster from a backup, in place of init.yaml. The backup's location and credentials are the variables in the Secret
# `{{ .Values.restore.secret }}`.
apiVersion: batch/v1
kind: Job
metadata:
  name: pontoon-restore{{ include "pontoon.jobSuffix" (list . $template) }}
  labels: {{- include "pontoon.objectLabels" (list $ "restore") | nindent 4 }}
spec:
  # An attempt waits a minute for all nodes, and then fails without changing anything. The retries span over half an hour.
  backoffLimit: 10
  template: {{- $template }}
{{- end }}

{{- define "pontoon.restorePod" }}
    metadata: {{- include "pontoon.podMetadata" (list "restore" .Values.restore) | nindent 6 }}
    spec:
      # Keeps the logs of failed attempts.
      restartPolicy: Never
      {{- with .Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "pontoon.pod" (list . .Values.restore "pontoon") | nindent 6 }}
        - name: key
          secret: {secretName: {{ quote .Values.backup.keySecret }}, defaultMode: 0440, optional: true}
      containers:
        - name: restore
          {{- include "pontoon.containerImage" . | nindent 10 }}
          # For an earlier point in time: [restore, --at, "2026-03-01T14:30:00Z"]
          args: [restore{{ with .Values.restore.at }}, --at, {{ quote . }}{{ end }}{{ if .Values.restore.partial }}, --partial{{ end }}]
          env:
            {{- include "pontoon.env" .Values.restore | nindent 12 }}
            {{- include "pontoon.backupKeyVariable" .Values.restore | nindent 12 }}
          envFrom:
            - secretRef: {name: {{ quote .Values.restore.secret }}}
          # Unless the old cluster had `disk`, it needs memory for one copy of all the data.
          {{- include "pontoon.container" (list $ "restore") | nindent 10 }}
            - {name: key, mountPath: /etc/pontoon-backup, readOnly: true}
{{- end }}
