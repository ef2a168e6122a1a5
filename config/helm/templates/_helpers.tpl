{{- define "eddyline.selector" -}}
app.kubernetes.io/name: eddyline
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "eddyline.labels" -}}
{{ include "eddyline.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The settings of one role, as environment variables. Takes (list $ role). */}}
{{- define "eddyline.env" -}}
{{- $root := index . 0 }}
{{- $role := index . 1 }}
{{- $values := $root.Values }}
{{- $name := $root.Release.Name }}
{{- $domain := printf "%s-nodes.%s.svc" $name $root.Release.Namespace }}
{{- $meta := list }}
{{- range until (int $values.meta.replicas) }}
{{- $meta = append $meta (printf "%s-meta-%d.%s:4568" $name . $domain) }}
{{- end }}
{{- $service := printf "%s.%s" $name $root.Release.Namespace }}
{{- $hosts := concat (list $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service $values.clusterDomain)) $values.httpHosts }}
{{- $fixed := dict
  "meta" (join "," $meta)
  "advertise" (printf "$(POD_NAME).%s:4568" $domain)
  "listen" "0.0.0.0:4568"
  "http_listen" "0.0.0.0:4567"
  "pg_listen" "0.0.0.0:4566"
  "http_hosts" (join "," $hosts)
  "data_dir" "/var/lib/eddyline/data"
  "store_url" (required "store.url is required: the bucket that all nodes share" $values.store.url)
  "root_password" "@/etc/eddyline/auth/password"
}}
{{- if $values.tls.clusterSecret }}
{{- $fixed = merge $fixed (dict "cluster_cert" "/etc/eddyline/cluster/tls.crt" "cluster_key" "/etc/eddyline/cluster/tls.key" "cluster_ca" "/etc/eddyline/cluster/ca.crt") }}
{{- end }}
{{- if and $values.tls.serverSecret (eq $role "frontend") }}
{{- $fixed = merge $fixed (dict "tls_cert" "/etc/eddyline/server/tls.crt" "tls_key" "/etc/eddyline/server/tls.key") }}
{{- end }}
{{- $all := deepCopy $fixed }}
{{- if not (has (regexFind "^[a-z0-9]+://" $values.store.url) (list "" "fs://" "file://" "memory://")) }}
{{- $_ := set $all "disk_cache" "10GiB" }}
{{- end }}
{{- range list $values.settings (index $values $role).settings }}
{{- range $key, $value := . }}
{{- if hasKey $fixed $key }}
{{- fail (printf "the chart sets %s itself; remove it from settings" $key) }}
{{- end }}
{{- /* toJson keeps large numbers out of exponent notation. */}}
{{- $_ := set $all $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
{{- end }}
{{- end -}}
- name: POD_NAME
  valueFrom:
    fieldRef: { fieldPath: metadata.name }
{{- range $key, $value := $all }}
- name: EDDYLINE_{{ upper $key }}
  value: {{ $value | quote }}
{{- end }}
{{- end }}
