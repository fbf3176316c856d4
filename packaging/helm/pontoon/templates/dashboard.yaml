{{- if .Values.dashboard.enabled -}}
{{- $dashboard := deepCopy .Values.dashboard -}}
{{- $secret := include "pontoon.dashboardSecret" . -}}
{{- /* The plain manifests are the same for everyone, so they must not contain a key. */ -}}
{{- if not (or $dashboard.keySecret .Values.kustomize) -}}
{{- $key := lookup "v1" "Secret" .Release.Namespace $secret | dig "data" "key" "" | default (randAlphaNum 43 | b64enc) -}}
{{- /* The dashboard reads its key only at its start, and without `lookup` each rendering has a new one. */ -}}
{{- $dashboard = mergeOverwrite $dashboard (dict "podAnnotations" (dict "checksum/key" (sha256sum $key))) -}}
# An upgrade keeps this key. `helm template` and Argo CD cannot read it back, so set dashboard.keySecret there.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "pontoon.objectLabels" (list $ "dashboard") | nindent 4 }}
data:
  key: {{ quote $key }}
---
{{ end -}}
# The dashboard serves plain HTTP, and every request needs the entry `key` of the Secret `{{ $secret }}`.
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
    metadata: {{- include "pontoon.podMetadata" (list "dashboard" $dashboard) | nindent 6 }}
    spec:
      {{- include "pontoon.pod" (list . .Values.dashboard "pontoon") | nindent 6 }}
        - name: key
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
      containers:
        - name: dashboard
          {{- include "pontoon.containerImage" . | nindent 10 }}
          args: [dashboard
            {{- include "pontoon.listenFlag" (list .Values.dashboard "listen" 7379) }}]
          env:
            {{- include "pontoon.env" .Values.dashboard | nindent 12 }}
            {{- include "pontoon.defaultVariable" (list .Values.dashboard "PONTOON_KEY" "/etc/pontoon-dashboard/key") | nindent 12 }}
          ports:
            - {name: http, containerPort: 7379}
          # An HTTP probe would need the key.
          readinessProbe:
            tcpSocket: {port: http}
          {{- include "pontoon.container" (list $ "dashboard") | nindent 10 }}
            - {name: key, mountPath: /etc/pontoon-dashboard, readOnly: true}
{{- end }}
