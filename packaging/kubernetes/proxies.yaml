# Generated from the chart in packaging/helm. Edit only your own copy.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon-proxies
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: proxy
    app.kubernetes.io/instance: "pontoon"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
---
apiVersion: v1
kind: Service
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: proxy
    app.kubernetes.io/instance: "pontoon"
spec:
  # Sends all connections of a client to one proxy, which CLIENT TRACKING REDIRECT needs.
  # sessionAffinity: ClientIP
  # Connects clients to a proxy in their own zone, if one is ready. Needs Kubernetes 1.34; from 1.31, use PreferClose.
  # trafficDistribution: PreferSameZone
  selector: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
  ports:
    - {name: redis, port: 6379}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pontoon-proxy
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: proxy
    app.kubernetes.io/instance: "pontoon"
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
    spec:
      automountServiceAccountToken: false
      # Service links would add variables that begin with PONTOON_, which are read as flags.
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
        - name: files
          secret: {secretName: pontoon, defaultMode: 0440}
        # Temporary data of `recover`, `restore` and `backup --check`. With `disk`, they need up to twice the size of the data.
        - name: work
          emptyDir: {}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
          # Ignores the pods that a rolling update is about to delete.
          matchLabelKeys: [pod-template-hash]
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
          # Ignores the pods that a rolling update is about to delete.
          matchLabelKeys: [pod-template-hash]
      # The scheduler applies neither constraint to machines without a zone label. This keeps the proxies apart there.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: proxy}
      containers:
        - name: proxy
          image: pontoon
          # Announces the pod's address, which the nodes cannot see behind a sidecar or source NAT. Only IPv6 takes brackets.
          command:
            - sh
            - -c
            - |
              case $POD_IP in *:*) host="[$POD_IP]" ;; *) host=$POD_IP ;; esac
              export PONTOON_ANNOUNCE="${PONTOON_ANNOUNCE-$host:6379}"
              exec pontoon "$@"
            - sh
          args: [proxy, --listen, "[::]:6379", --admin-listen, "[::]:9379"]
          env:
            - {name: PONTOON_CONFIG, value: "/etc/pontoon/shards.toml"}
            - name: PONTOON_NAME
              valueFrom: {fieldRef: {fieldPath: "metadata.name"}}
            # Kubernetes 1.35 and later copy this label from the machine. Without it, the variable is empty and counts as unset.
            - name: PONTOON_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: PONTOON_WORKERS, value: "2"}
            # A pod gets SIGTERM while some machines still send new connections to it.
            - {name: PONTOON_DRAIN_DELAY_MS, value: "10000"}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: "status.podIP"}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: admin, containerPort: 9379}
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
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /etc/pontoon, readOnly: true}
            - {name: work, mountPath: /var/tmp}
