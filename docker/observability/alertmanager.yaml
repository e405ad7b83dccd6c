# Shows alerts at http://127.0.0.1:9093. Add a receiver to be notified.
route: {receiver: none, group_by: [alertname, cluster, job]}
receivers: [{name: none}]
