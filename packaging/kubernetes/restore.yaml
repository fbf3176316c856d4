# Generated from the chart in packaging/helm. Edit only your own copy.
# Creates the cluster from a backup, in place of init.yaml. The backup's location and credentials are the variables in the Secret
# `pontoon-restore`.
apiVersion: batch/v1
kind: Job
metadata:
  name: pontoon-restore
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: restore
    app.kubernetes.io/instance: "pontoon"
spec:
  # An attempt waits a minute for all nodes, and then fails without changing anything. The retries span over half an hour.
  backoffLimit: 10
  template:
    metadata:
      labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: restore}
    spec:
      # Keeps the logs of failed attempts.
      restartPolicy: Never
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
        - name: restore
          image: pontoon
          # For an earlier point in time: [restore, --at, "2026-03-01T14:30:00Z"]
          args: [restore]
          env:
            - {name: PONTOON_CONFIG, value: "/etc/pontoon/shards.toml"}
            - {name: PONTOON_BACKUP_OPTIONAL_KEY_FILE, value: "/etc/pontoon-backup/backup.key"}
          envFrom:
            - secretRef: {name: "pontoon-restore"}
          # Unless the old cluster had `disk`, it needs memory for one copy of all the data.
          resources:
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
            - {name: key, mountPath: /etc/pontoon-backup, readOnly: true}
