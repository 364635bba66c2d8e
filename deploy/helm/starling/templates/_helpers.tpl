{{- define "starling.labels" -}}
app.kubernetes.io/name: starling
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "starling.podLabels" -}}
{{ include "starling.labels" . }}
{{- range $name, $value := .Values.podLabels }}
{{ quote $name }}: {{ quote $value }}
{{- end }}
{{- end }}

{{- define "starling.secretName" -}}
{{ .Values.existingSecret | default .Release.Name | quote }}
{{- end }}

{{/* The host names of the schedulers, as a JSON list. Restarted pods get new addresses. */}}
{{- define "starling.schedulers" -}}
{{- $names := list }}
{{- range until (int .Values.scheduler.replicas) }}
{{- $names = append $names (printf "%s-%d.%s" $.Release.Name . $.Release.Name) }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{- define "starling.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: {{ .Values.userId | default 8786 | int64 }}
  runAsGroup: {{ .Values.groupId | default 8786 | int64 }}
  # The image's working directory belongs to this group.
  supplementalGroups: [8786]
  fsGroup: {{ .Values.groupId | default 8786 | int64 }}
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "starling.container" -}}
{{- $repository := required "no image is named: push one, and give --set image.repository=REGISTRY/starling" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.Version) | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
