{{- /* Not a Helm hook: with --wait, a hook would run only after the nodes are ready, and they need this Job for that. */ -}}
{{- if not .Values.restore.enabled -}}
{{- $template := include "pontoon.initPod" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: pontoon-init{{ include "pontoon.jobSuffix" (list . $template) }}
  labels: {{- include "pontoon.objectLabels" (list $ "init") | nindent 4 }}
spec:
  {{- if .Values.kustomize }}
  # A Job is immutable, so it is deleted before the next `apply`. A rerun finds the existing cluster and does nothing.
  ttlSecondsAfterFinished: 10
  {{- end }}
  template: {{- $template }}
{{- end }}

{{- define "pontoon.initPod" }}
    metadata: {{- include "pontoon.podMetadata" (list "init" .Values.jobs) | nindent 6 }}
    spec:
      restartPolicy: OnFailure
      {{- include "pontoon.pod" (list . .Values.jobs "pontoon") | nindent 6 }}
      containers:
        - name: init
          {{- include "pontoon.containerImage" . | nindent 10 }}
          args: [init, --if-new]
          env:
            {{- include "pontoon.env" .Values.jobs | nindent 12 }}
          {{- include "pontoon.container" (list $ "jobs") | nindent 10 }}
{{- end }}
