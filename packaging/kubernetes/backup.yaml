# Generated from the chart in packaging/helm. Edit only your own copy.
# The continuous backup. Its destination, credentials and flags are the variables in the Secret `pontoon-backup`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pontoon-backup
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: "pontoon"
spec:
  # A destination takes one backup process at a time.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: backup}
    spec:
      # After SIGTERM it stores the last writes, and gives up by itself after 20 s without progress.
      terminationGracePeriodSeconds: 3600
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
          secret: {secretName: "pontoon-backup-key", defaultMode: 0440, optional: true}
      containers:
        - name: backup
          image: pontoon
          # No probes: the nodes watch the backup, and `pontoon status` reports its problems.
          args: [backup, --follow]
          env:
            - {name: PONTOON_CONFIG, value: "/etc/pontoon/shards.toml"}
            - {name: PONTOON_BACKUP_OPTIONAL_KEY_FILE, value: "/etc/pontoon-backup/backup.key"}
          envFrom:
            - secretRef: {name: "pontoon-backup"}
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /etc/pontoon, readOnly: true}
            - {name: work, mountPath: /var/tmp}
            - {name: key, mountPath: /etc/pontoon-backup, readOnly: true}
