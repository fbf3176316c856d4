{{/* The labels of a component's pods. Selectors are immutable, so these must not change. */}}
{{- define "pontoon.labels" -}}
{app.kubernetes.io/name: pontoon, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{- define "pontoon.image" -}}
{{ .Values.image.repository }}{{ if not .Values.kustomize }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}
{{- end }}

{{/* Takes the component's name and values. */}}
{{- define "pontoon.podMetadata" -}}
labels: {{ include "pontoon.labels" (first .) }}
{{- with (last .).podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The start of every pod's spec, up to its first volume. Takes the root, the component's values, and the Secret with shards.toml. */}}
{{- define "pontoon.pod" -}}
{{- $values := (first .).Values -}}
{{- $component := index . 1 -}}
automountServiceAccountToken: false
# Service links would add variables that begin with PONTOON_, which are read as flags.
enableServiceLinks: false
{{- with $values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with $component.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $component.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
volumes:
  - name: files
    {{- if $values.kustomize }}
    secret: {secretName: {{ last . }}, defaultMode: 0440}
    {{- else }}
    projected:
      defaultMode: 0440
      sources:
        - secret: {name: {{ last . }}}
        - secret: {name: {{ quote $values.clusterSecret }}}
    {{- end }}
{{- end }}

{{/* Takes the component's values. */}}
{{- define "pontoon.env" -}}
- {name: PONTOON_CONFIG, value: /etc/pontoon/shards.toml}
{{- range $name, $value := .env }}
- {name: {{ $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
{{- end }}
{{- end }}

{{/* The end of every container, up to its first mount. Takes the component's values. */}}
{{- define "pontoon.container" -}}
resources: {{- toYaml .resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: files, mountPath: /etc/pontoon, readOnly: true}
{{- end }}

{{/* A Job is immutable, so its name changes with its pod template. Takes the root and that template. */}}
{{- define "pontoon.jobSuffix" -}}
{{ if not (first .).Values.kustomize }}-{{ last . | sha256sum | trunc 8 }}{{ end }}
{{- end }}

{{/* The rules that values.schema.json cannot express. */}}
{{- define "pontoon.validate" -}}
{{- $count := int .Values.nodes.count }}
{{- $replicas := int .Values.placement.replicas }}
{{- if lt $count $replicas }}
{{- fail (printf "nodes.count is %d, but placement.replicas needs at least %d nodes" $count $replicas) }}
{{- end }}
{{- if and .Values.nodes.zones (lt (len .Values.nodes.zones) $count) }}
{{- fail (printf "nodes.zones must be empty, or list a zone for each of the %d nodes" $count) }}
{{- end }}
{{- if and (ne .Values.config.clients "any") (not .Values.proxies.tlsSecret) }}
{{- fail "config.clients requires TLS, so set proxies.tlsSecret" }}
{{- end }}
{{- if and .Values.restore.enabled .Values.backup.enabled }}
{{- fail "restore.enabled excludes backup.enabled: finish the restore, then back up to a new destination" }}
{{- end }}
{{- if eq .Values.clusterSecret "pontoon" }}
{{- fail "the chart uses the Secret `pontoon` for shards.toml: choose another name for clusterSecret" }}
{{- end }}
{{- end }}
