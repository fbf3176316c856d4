# Generated from the chart in packaging/helm. Edit only your own copy.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon-nodes
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: "pontoon"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: node}
---
apiVersion: v1
kind: Service
metadata:
  name: pontoon-nodes
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: "pontoon"
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: node}
  ports:
    - {name: links, port: 7001}
    - {name: admin, port: 9001}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pontoon
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: "pontoon"
spec:
  serviceName: pontoon-nodes
  replicas: 3
  # No node becomes ready alone, so none may wait for another to start.
  podManagementPolicy: Parallel
  # A rolling update would delete the highest pod even while another is down. Run ./update-nodes after changing the template.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: node}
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
      # A drained pod waits for a free machine. Next to another replica it would stay for good, and one failure would take both.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: node}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: node}
      containers:
        - name: node
          image: pontoon
          args: [node, --data, /var/lib/pontoon/data, --listen, "[::]:7001", --admin-listen, "[::]:9001"]
          env:
            - {name: PONTOON_CONFIG, value: "/etc/pontoon/shards.toml"}
            - name: PONTOON_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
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
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /etc/pontoon, readOnly: true}
            - {name: work, mountPath: /var/tmp}
            - {name: data, mountPath: /var/lib/pontoon}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
