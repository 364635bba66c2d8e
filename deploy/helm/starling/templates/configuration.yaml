apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
data:
  node.toml: |
    join = {{ include "starling.schedulers" . }}
    listen = [":8786"]
    secret-file = "/run/secrets/starling/secret"
    python = "/usr/local/bin/python3"
{{- if not .Values.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
data:
  {{- $present := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
  secret: {{ dig "data" "secret" (randAlphaNum 64 | b64enc) $present }}
{{- end }}
