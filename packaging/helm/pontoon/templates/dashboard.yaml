{{- if .Values.dashboard.enabled -}}
# The dashboard serves plain HTTP, and every request needs its access key.
apiVersion: v1
kind: Service
metadata:
  name: pontoon-dashboard
  labels: {{- include "pontoon.objectLabels" (list $ "dashboard") | nindent 4 }}
spec:
  selector: {{ include "pontoon.labels" "dashboard" }}
  ports:
    - {name: http, port: 7379}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pontoon-dashboard
  labels: {{- include "pontoon.objectLabels" (list $ "dashboard") | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{ include "pontoon.labels" "dashboard" }}
  template:
    metadata: {{- include "pontoon.podMetadata" (list "dashboard" .Values.dashboard) | nindent 6 }}
    spec:
      {{- include "pontoon.pod" (list . .Values.dashboard "pontoon") | nindent 6 }}
        {{- with .Values.dashboard.keySecret }}
        - name: key
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
      containers:
        - name: dashboard
          {{- include "pontoon.containerImage" . | nindent 10 }}
          args: [dashboard
            {{- include "pontoon.listenFlag" (list .Values.dashboard "listen" 7379) }}]
          env:
            {{- include "pontoon.env" .Values.dashboard | nindent 12 }}
            {{- if .Values.dashboard.keySecret }}
            {{- include "pontoon.defaultVariable" (list .Values.dashboard "PONTOON_KEY" "/etc/pontoon-dashboard/key") | nindent 12 }}
            {{- end }}
          ports:
            - {name: http, containerPort: 7379}
          # An HTTP probe would need the key.
          readinessProbe:
            tcpSocket: {port: http}
          {{- include "pontoon.container" (list $ "dashboard") | nindent 10 }}
            {{- if .Values.dashboard.keySecret }}
            - {name: key, mountPath: /etc/pontoon-dashboard, readOnly: true}
            {{- end }}
{{- end }}
