{{- /* A StatefulSet's revision label adds 11 characters to its name, and a label has at most 63. */}}
{{- if gt (len .Release.Name) 42 }}
{{- fail "the release name can have at most 42 characters" }}
{{- end }}
{{- range $role := list "meta" "compute" "compactor" "frontend" }}
{{- $own := index $.Values $role }}
{{- $secrets := dict "auth" ($.Values.auth.existingSecret | default (printf "%s-auth" $.Release.Name)) }}
{{- with $.Values.tls.clusterSecret }}{{ $_ := set $secrets "cluster" . }}{{ end }}
{{- with and (eq $role "frontend") $.Values.tls.serverSecret }}{{ $_ := set $secrets "server" . }}{{ end }}
{{- $scheme := ternary "HTTPS" "HTTP" (hasKey $secrets "server") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "eddyline.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $.Release.Name }}-nodes
  replicas: {{ $own.replicas }}
  # After a full restart, no pod is ready until a majority of the meta pods is up.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "eddyline.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
  template:
    metadata:
      labels: {{- include "eddyline.selector" $ | nindent 8 }}
        app.kubernetes.io/component: {{ $role }}
      {{- with $own.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $.Release.Name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ $.Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- range $key, $value := pick $own "nodeSelector" "tolerations" "affinity" }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "eddyline.selector" $ | nindent 14 }}
              app.kubernetes.io/component: {{ $role }}
      containers:
        - name: eddyline
          image: "{{ required "image.repository is required: build the Dockerfile and push it" $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [{{ $role }}]
          env: {{- include "eddyline.env" (list $ $role) | nindent 12 }}
          {{- with $.Values.store.existingSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: http, containerPort: 4567 }
            - { name: nodes, containerPort: 4568 }
            {{- if eq $role "frontend" }}
            - { name: postgres, containerPort: 4566 }
            {{- end }}
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $own.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/eddyline }
            - { name: spill, mountPath: /tmp }
            {{- range $name, $_ := $secrets }}
            - { name: {{ $name }}, mountPath: /etc/eddyline/{{ $name }}, readOnly: true }
            {{- end }}
      volumes:
        - { name: spill, emptyDir: {} }
        {{- if ne $role "meta" }}
        - { name: data, emptyDir: {} }
        {{- end }}
        {{- range $name, $secret := $secrets }}
        - { name: {{ $name }}, secret: { secretName: {{ quote $secret }} } }
        {{- end }}
  {{- if eq $role "meta" }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ $own.storage }} }
  {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "eddyline.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "eddyline.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
{{- end }}
