{{- $service := .Values.proxies.service | default dict -}}
{{- $sentinel := .Values.proxies.sentinel | default dict -}}
{{- $replica := .Values.proxies.replicaPort | default dict -}}
apiVersion: v1
kind: Service
metadata:
  name: pontoon
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $service.type }}
  type: {{ . }}
  {{- end }}
  selector: {{ include "pontoon.labels" "proxy" }}
  ports:
    - {name: redis, port: 6379}
    {{- if $replica.enabled }}
    - {name: replica, port: {{ int $replica.port }}}
    {{- end }}
{{- if $sentinel.enabled }}
---
# The Sentinel port needs no login, so it does not share a Service that may be a load balancer.
apiVersion: v1
kind: Service
metadata:
  name: pontoon-sentinel
spec:
  selector: {{ include "pontoon.labels" "proxy" }}
  ports:
    - {name: sentinel, port: {{ int $sentinel.port }}}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pontoon-proxy
spec:
  replicas: {{ int .Values.proxies.count }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{ include "pontoon.labels" "proxy" }}
  template:
    metadata: {{- include "pontoon.podMetadata" (list "proxy" .Values.proxies) | nindent 6 }}
    spec:
      {{- include "pontoon.pod" (list . .Values.proxies "pontoon") | nindent 6 }}
        {{- with .Values.proxies.tlsSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ include "pontoon.labels" "proxy" }}
      containers:
        - name: proxy
          {{- include "pontoon.containerImage" . | nindent 10 }}
          args: [proxy, --listen, "0.0.0.0:6379", --admin-listen, "0.0.0.0:9379"
            {{- if $sentinel.enabled }}, --sentinel-listen, "0.0.0.0:{{ int $sentinel.port }}", --sentinel-name, {{ join "," $sentinel.names | quote }}{{ end }}
            {{- if $replica.enabled }}, --replica-listen, "0.0.0.0:{{ int $replica.port }}"{{ end }}]
          env:
            {{- include "pontoon.env" .Values.proxies | nindent 12 }}
            - name: PONTOON_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: PONTOON_WORKERS, value: "{{ int .Values.proxies.workers }}"}
            # A pod gets SIGTERM while some machines still send new connections to it.
            - {name: PONTOON_DRAIN_DELAY_MS, value: "10000"}
            {{- if .Values.proxies.tlsSecret }}
            - {name: PONTOON_TLS, value: /etc/pontoon-tls}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: admin, containerPort: 9379}
            {{- if $sentinel.enabled }}
            - {name: sentinel, containerPort: {{ int $sentinel.port }}}
            {{- end }}
            {{- if $replica.enabled }}
            - {name: replica, containerPort: {{ int $replica.port }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            failureThreshold: 43200
          # It stays ready while a shard has no leader. The 40 s outlast the time for which DNS may give all proxies a node's old address.
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
            failureThreshold: 8
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- include "pontoon.container" .Values.proxies | nindent 10 }}
            {{- if .Values.proxies.tlsSecret }}
            - {name: tls, mountPath: /etc/pontoon-tls, readOnly: true}
            {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon-proxies
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "pontoon.labels" "proxy" }}
