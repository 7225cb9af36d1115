# Requests to deployed models. Every agent runs a gateway, which reaches the replicas on all nodes:
#   kubectl -n runyard port-forward service/runyard-gateway 7480 &
#   KEY=$(runyard deploy keys add DEPLOYMENT me)
#   curl -H "Authorization: Bearer $KEY" http://localhost:7480/DEPLOYMENT/
apiVersion: v1
kind: Service
metadata:
  name: runyard-gateway
  namespace: runyard
spec:
  selector: { app: runyard-agent }
  # A response's score must go to the gateway that answered.
  sessionAffinity: ClientIP
  ports:
    - { name: gateway, port: 7480, targetPort: gateway }
