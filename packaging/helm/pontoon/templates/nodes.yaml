apiVersion: v1
kind: Service
metadata:
  name: pontoon-nodes
  labels: {{- include "pontoon.objectLabels" (list $ "node") | nindent 4 }}
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {{ include "pontoon.labels" "node" }}
  ports:
    - {name: links, port: 7001}
    - {name: admin, port: 9001}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pontoon
  labels: {{- include "pontoon.objectLabels" (list $ "node") | nindent 4 }}
spec:
  serviceName: pontoon-nodes
  replicas: {{ int .Values.nodes.count }}
  # No node becomes ready alone, so none may wait for another to start.
  podManagementPolicy: Parallel
  # A rolling update would delete the highest pod even while another is down. Run ./update-nodes after changing the template.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels: {{ include "pontoon.labels" "node" }}
  template:
    metadata: {{- include "pontoon.podMetadata" (list "node" .Values.nodes) | nindent 6 }}
    spec:
      {{- include "pontoon.pod" (list . .Values.nodes "pontoon") | nindent 6 }}
      {{- if not .Values.nodes.shareMachines }}
      # A drained pod waits for a free machine. Next to another replica it would stay for good, and one failure would take both.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "pontoon.labels" "node" }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "pontoon.labels" "node" }}
      containers:
        - name: node
          {{- include "pontoon.containerImage" . | nindent 10 }}
          args: [node, --data, /var/lib/pontoon/data
            {{- include "pontoon.listenFlag" (list .Values.nodes "listen" 7001) }}
            {{- include "pontoon.listenFlag" (list .Values.nodes "admin-listen" 9001) }}]
          env:
            {{- include "pontoon.env" .Values.nodes | nindent 12 }}
            - name: PONTOON_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- with include "pontoon.maxMemory" . }}
            {{- include "pontoon.defaultVariable" (list $.Values.nodes "PONTOON_MAX_MEMORY" .) | nindent 12 }}
            {{- end }}
          ports:
            - {name: links, containerPort: 7001}
            - {name: admin, containerPort: 9001}
          # It answers when it has loaded its data, however long that takes.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          # The next pod can be evicted only after this one has been caught up for 30 s, which is how long DNS may give
          # proxies its old address.
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            successThreshold: 16
          # The node starts a thread for each CPU of its machine. A CPU limit or PONTOON_THREADS lowers that.
          {{- include "pontoon.container" (list $ "nodes") | nindent 10 }}
            - {name: data, mountPath: /var/lib/pontoon}
  {{- if eq .Values.nodes.storage.whenScaled "Delete" }}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.nodes.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon-nodes
  labels: {{- include "pontoon.objectLabels" (list $ "node") | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "pontoon.labels" "node" }}
