# Hooks that check the new shards.toml and drain removed nodes, before Helm shrinks the StatefulSet.
apiVersion: v1
kind: Secret
metadata:
  name: pontoon-prepare
  labels: {{- include "pontoon.objectLabels" (list $ "prepare") | nindent 4 }}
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
  labels: {{- include "pontoon.objectLabels" (list $ "prepare") | nindent 4 }}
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
        - name: installed-config
          secret: {secretName: pontoon, defaultMode: 0440, optional: true}
        - name: installed-release
          secret: {secretName: pontoon-release, defaultMode: 0440, optional: true}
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
            {{- range $name, $value := include "pontoon.prepareVariables" (list $ $action) | fromYaml }}
            {{- include "pontoon.defaultVariable" (list $.Values.jobs $name (toString $value)) | nindent 12 }}
            {{- end }}
          {{- include "pontoon.container" (list $ "jobs") | nindent 10 }}
            - {name: installed-config, mountPath: /etc/pontoon-installed/config, readOnly: true}
            - {name: installed-release, mountPath: /etc/pontoon-installed/release, readOnly: true}
            {{- if ne $.Values.config.clients "any" }}
            - {name: tls, mountPath: /etc/pontoon-tls, readOnly: true}
            {{- end }}
{{- end }}

{{- /* The variables that files/prepare describes. Takes the root and the action. */}}
{{- define "pontoon.prepareVariables" }}
{{- $values := (first .).Values }}
{{- $namespace := (first .).Release.Namespace }}
{{- if $values.restore.enabled }}
KEEP_RESTORE: true
{{- end }}
{{- /* Helm stores the rollback's hook, so neither an override nor a lookup would still be valid when it runs. */}}
{{- if eq (last .) "upgrade" }}
{{- if $values.nodes.skipDrainTo }}
SKIP_DRAIN: true
{{- end }}
{{- if $values.restore.abandon }}
ABANDON_RESTORE: true
{{- end }}
{{- $nodeEnv := $values.nodes.env | default dict }}
{{- range $name, $default := dict "MAX_MEMORY" (include "pontoon.maxMemory" (first .)) "TOTAL_MEMORY" "" }}
{{- with dig (print "PONTOON_" $name) $default $nodeEnv | toJson | trimAll "\"" }}
NODE_{{ $name }}: {{ quote . }}
{{- end }}
{{- end }}
{{- with (($values.nodes.resources).limits).memory }}
NODE_POD_MEMORY: {{ include "pontoon.quantity" . | float64 | int64 | quote }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" $namespace "pontoon" }}
OLD_NODE_COUNT: {{ int .spec.replicas }}
{{- end }}
{{- end }}
{{- end }}
