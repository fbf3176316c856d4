{{- $zoneKey := "topology.kubernetes.io/zone" -}}
{{- $service := .Values.proxies.service | default dict -}}
{{- $sentinel := .Values.proxies.sentinel | default dict -}}
{{- $replica := .Values.proxies.replicaPort | default dict -}}
{{- $announcesPod := not (or .Values.proxies.announceService (hasKey (.Values.proxies.env | default dict) "PONTOON_ANNOUNCE")) -}}
{{- /* An agreed master ignores zones, so it would undo trafficDistribution. */ -}}
{{- $master := dig "PONTOON_SENTINEL_MASTER" (empty $service.trafficDistribution | ternary "agreed" "own") (.Values.proxies.env | default dict) | toString -}}
apiVersion: v1
kind: Service
metadata:
  name: pontoon
  labels: {{- include "pontoon.objectLabels" (list $ "proxy") | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $service.type }}
  type: {{ . }}
  {{- end }}
  {{- with $service.trafficDistribution }}
  trafficDistribution: {{ . }}
  {{- end }}
  {{- with $service.sessionAffinity }}
  sessionAffinity: {{ . }}
  {{- end }}
  {{- if .Values.kustomize }}
  # Sends all connections of a client to one proxy, which CLIENT TRACKING REDIRECT needs.
  # sessionAffinity: ClientIP
  # Connects clients to a proxy in their own zone, if one is ready. Needs Kubernetes 1.34; from 1.31, use PreferClose.
  # trafficDistribution: PreferSameZone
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
  labels: {{- include "pontoon.objectLabels" (list $ "proxy") | nindent 4 }}
spec:
  {{- with $service.trafficDistribution }}
  trafficDistribution: {{ . }}
  {{- end }}
  {{- if ne $master "agreed" }}
  # Each proxy names itself as the master. go-redis takes each change for a failover, and resends its writes.
  sessionAffinity: ClientIP
  {{- end }}
  selector: {{ include "pontoon.labels" "proxy" }}
  ports:
    - {name: sentinel, port: {{ int $sentinel.port }}}
{{- end }}
{{- /* One Deployment for each listed zone, or a single one for all zones. */}}
{{- range $zone := .Values.proxies.zones | default (list "") }}
{{- $proxies := deepCopy $.Values.proxies }}
{{- $selector := include "pontoon.labels" "proxy" }}
{{- if $zone }}
{{- $selector = set (fromYaml $selector) $zoneKey $zone | toJson }}
{{- $proxies = mergeOverwrite $proxies (dict "podLabels" (dict $zoneKey $zone) "nodeSelector" (dict $zoneKey $zone)) }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "pontoon.proxyName" $zone }}
  labels: {{- include "pontoon.objectLabels" (list $ "proxy") | nindent 4 }}
spec:
  replicas: {{ int $proxies.count }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata: {{- include "pontoon.podMetadata" (list "proxy" $proxies) | nindent 6 }}
    spec:
      {{- include "pontoon.pod" (list $ $proxies "pontoon") | nindent 6 }}
        {{- with $proxies.tlsSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
      topologySpreadConstraints:
        {{- range $key := $zone | empty | ternary (list "kubernetes.io/hostname" $zoneKey) (list "kubernetes.io/hostname") }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ include "pontoon.labels" "proxy" }}
          # Ignores the pods that a rolling update is about to delete.
          matchLabelKeys: [pod-template-hash]
        {{- end }}
      {{- if not (or $zone $.Values.nodes.zones) }}
      # The scheduler applies neither constraint to machines without a zone label. This keeps the proxies apart there.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ include "pontoon.labels" "proxy" }}
      {{- end }}
      containers:
        - name: proxy
          {{- include "pontoon.containerImage" $ | nindent 10 }}
          {{- if $announcesPod }}
          # Announces the pod's address, which the nodes cannot see behind a sidecar or source NAT. Only IPv6 takes brackets.
          command:
            - sh
            - -c
            - |
              case $POD_IP in *:*) host="[$POD_IP]" ;; *) host=$POD_IP ;; esac
              export PONTOON_ANNOUNCE="${PONTOON_ANNOUNCE-$host:6379}"
              exec pontoon "$@"
            - sh
          {{- end }}
          args: [proxy
            {{- include "pontoon.listenFlag" (list $proxies "listen" 6379) }}
            {{- include "pontoon.listenFlag" (list $proxies "admin-listen" 9379) }}
            {{- if $sentinel.enabled }}
            {{- include "pontoon.listenFlag" (list $proxies "sentinel-listen" $sentinel.port) }}
            {{- if not (hasKey ($proxies.env | default dict) "PONTOON_SENTINEL_NAME") }}, --sentinel-name, {{ join "," $sentinel.names | quote }}{{ end }}
            {{- end }}
            {{- if $replica.enabled }}
            {{- include "pontoon.listenFlag" (list $proxies "replica-listen" $replica.port) }}
            {{- end }}]
          env:
            {{- include "pontoon.env" $proxies | nindent 12 }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_NAME" (dict "fieldPath" "metadata.name")) | nindent 12 }}
            {{- if $zone }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_ZONE" $zone) | nindent 12 }}
            {{- else }}
            # Kubernetes 1.35 and later copy this label from the machine. Without it, the variable is empty and counts as unset.
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_ZONE" (dict "fieldPath" (printf "metadata.labels['%s']" $zoneKey))) | nindent 12 }}
            {{- end }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_WORKERS" (int $proxies.workers | toString)) | nindent 12 }}
            # A pod gets SIGTERM while some machines still send new connections to it.
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_DRAIN_DELAY_MS" "10000") | nindent 12 }}
            {{- if $announcesPod }}
            {{- include "pontoon.defaultVariable" (list $proxies "POD_IP" (dict "fieldPath" "status.podIP")) | nindent 12 }}
            {{- else if $proxies.announceService }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_ANNOUNCE" (printf "pontoon.%s.svc:6379" $.Release.Namespace)) | nindent 12 }}
            {{- if not (hasKey ($proxies.env | default dict) "PONTOON_CLUSTER_CLIENTS") }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_CLUSTER_ENABLED" "true") | nindent 12 }}
            {{- end }}
            {{- end }}
            {{- if $sentinel.enabled }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_SENTINEL_MASTER" $master) | nindent 12 }}
            {{- end }}
            {{- if $proxies.tlsSecret }}
            {{- include "pontoon.defaultVariable" (list $proxies "PONTOON_TLS" "/etc/pontoon-tls") | nindent 12 }}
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
          {{- include "pontoon.container" (list $ "proxies") | nindent 10 }}
            {{- if $proxies.tlsSecret }}
            - {name: tls, mountPath: /etc/pontoon-tls, readOnly: true}
            {{- end }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon-proxies
  labels: {{- include "pontoon.objectLabels" (list $ "proxy") | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "pontoon.labels" "proxy" }}
