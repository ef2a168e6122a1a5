{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "eddyline.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Gives job="eddyline" and a role label, as config/prometheus.yml does.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "eddyline.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    {{- range $roles := list "frontend" "meta|compute|compactor" }}
    - port: http
      interval: {{ $.Values.serviceMonitor.interval }}
      {{- if and $.Values.tls.serverSecret (eq $roles "frontend") }}
      scheme: https
      tlsConfig: {{ toJson $.Values.serviceMonitor.tlsConfig }}
      {{- end }}
      relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], regex: {{ quote $roles }} }
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component], targetLabel: role }
    {{- end }}
{{- end }}
