apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "eddyline.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- if not .Values.auth.existingSecret }}
{{- if not (kindIs "string" .Values.auth.rootPassword) }}
{{- fail "auth.rootPassword must be a string: quote it, or use --set-string" }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-auth
  labels: {{- include "eddyline.labels" . | nindent 4 }}
data:
  password: {{ required "auth.existingSecret or auth.rootPassword is required" .Values.auth.rootPassword | b64enc | quote }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "eddyline.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "eddyline.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 4566 }, { port: 4567 }]
    - ports: [{ port: 4568 }]
      from:
        - podSelector:
            matchLabels: {{- include "eddyline.selector" . | nindent 14 }}
{{- end }}
