# Hooks that check the new shards.toml and drain removed nodes, before Helm shrinks the StatefulSet.
apiVersion: v1
kind: Secret
metadata:
  name: pontoon-prepare
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  shards.toml: {{ include "pontoon.shards" . | b64enc }}
  prepare: {{ .Files.Get "files/prepare" | b64enc }}
{{- range $action := list "upgrade" "rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: pontoon-{{ $action }}
  annotations:
    helm.sh/hook: pre-{{ $action }}
    # The Job of a failed hook stays, because its log has the reason.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "pontoon.podMetadata" (list "prepare" $.Values.jobs) | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "pontoon.pod" (list $ $.Values.jobs "pontoon-prepare") | nindent 6 }}
        {{- if ne $.Values.config.clients "any" }}
        - name: tls
          secret: {secretName: {{ quote $.Values.proxies.tlsSecret }}, defaultMode: 0440}
        {{- end }}
      containers:
        - name: prepare
          {{- include "pontoon.containerImage" $ | nindent 10 }}
          command: [bash, /etc/pontoon/prepare]
          args: [{{ $action }}, "{{ int $.Values.nodes.count }}"]
          env:
            {{- include "pontoon.env" $.Values.jobs | nindent 12 }}
            {{- if ne $.Values.config.clients "any" }}
            # The cluster requires a certificate of every proxy, including the one that the script starts.
            {{- include "pontoon.defaultVariable" (list $.Values.jobs "PONTOON_TLS" "/etc/pontoon-tls") | nindent 12 }}
            {{- end }}
            {{- include "pontoon.defaultVariable" (list $.Values.jobs "PONTOON_WORKERS" "1") | nindent 12 }}
            # Bash may need temporary files for here-strings.
            {{- include "pontoon.defaultVariable" (list $.Values.jobs "TMPDIR" "/var/tmp") | nindent 12 }}
          {{- include "pontoon.container" $.Values.jobs | nindent 10 }}
            {{- if ne $.Values.config.clients "any" }}
            - {name: tls, mountPath: /etc/pontoon-tls, readOnly: true}
            {{- end }}
{{- end }}
