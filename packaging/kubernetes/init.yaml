# Generated from the chart in packaging/helm. Edit only your own copy.
apiVersion: batch/v1
kind: Job
metadata:
  name: pontoon-init
  labels:
    app.kubernetes.io/name: pontoon
    app.kubernetes.io/component: init
    app.kubernetes.io/instance: "pontoon"
spec:
  # A Job is immutable, so it is deleted before the next `apply`. A rerun finds the existing cluster and does nothing.
  ttlSecondsAfterFinished: 10
  template:
    metadata:
      labels: {app.kubernetes.io/name: pontoon, app.kubernetes.io/component: init}
    spec:
      restartPolicy: OnFailure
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
      containers:
        - name: init
          image: pontoon
          args: [init, --if-new]
          env:
            - {name: PONTOON_CONFIG, value: "/etc/pontoon/shards.toml"}
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /etc/pontoon, readOnly: true}
            - {name: work, mountPath: /var/tmp}
