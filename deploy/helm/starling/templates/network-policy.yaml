{{- if .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "starling.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "starling.labels" . | nindent 14 }}
        - podSelector:
            matchLabels: {starling-client: "true"}
      ports: [{port: 8786}]
    - from:
        - podSelector:
            matchLabels: {starling-monitor: "true"}
        - namespaceSelector:
            matchLabels: {starling-monitor: "true"}
      ports: [{port: 8787}]
{{- end }}
