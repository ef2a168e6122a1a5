apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "eddyline.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "eddyline.selector" . | nindent 4 }}
    app.kubernetes.io/component: frontend
  ports:
    - { name: postgres, port: 4566, targetPort: postgres }
    - { name: http, port: 4567, targetPort: http }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "eddyline.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Nodes must resolve each other to become ready, and while they drain.
  publishNotReadyAddresses: true
  selector: {{- include "eddyline.selector" . | nindent 4 }}
  ports:
    - { name: http, port: 4567, targetPort: http }
    - { name: nodes, port: 4568, targetPort: nodes }
