# Generated from the chart in packaging/helm. Edit only your own copy.
# The dashboard serves plain HTTP, and every request needs the entry `key` of the Secret `pontoon-dashboard`.
apiVersion: v1
kind: Service
metadata:
  name: pontoon-dashboard
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: dashboard
    app.kubernetes.io/instance: "pontoon"
spec:
  selector: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: dashboard}
  ports:
    - {name: http, port: 7379}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pontoon-dashboard
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: dashboard
    app.kubernetes.io/instance: "pontoon"
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: dashboard}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: dashboard}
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
        - name: key
          secret: {secretName: "pontoon-dashboard", defaultMode: 0440}
      containers:
        - name: dashboard
          image: pontoon
          args: [dashboard, --listen, "[::]:7379"]
          env:
            - {name: PONTOON_CONFIG, value: "/etc/pontoon/shards.toml"}
            - {name: PONTOON_KEY, value: "/etc/pontoon-dashboard/key"}
          ports:
            - {name: http, containerPort: 7379}
          # An HTTP probe would need the key.
          readinessProbe:
            tcpSocket: {port: http}
          resources:
            requests:
              cpu: 50m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /etc/pontoon, readOnly: true}
            - {name: work, mountPath: /var/tmp}
            - {name: key, mountPath: /etc/pontoon-dashboard, readOnly: true}
