-- Run with psql and the variable `model`, the path of the file that train.py has written.
CREATE TABLE payments (id bigint PRIMARY KEY, card int, amount float8, country text, paid_at timestamptz DEFAULT now());

CREATE MATERIALIZED VIEW card_features AS
SELECT card, count(*) AS payments, sum(amount) AS spent, count(DISTINCT country) AS countries
FROM payments
WHERE paid_at > now() - INTERVAL '1 hour'
GROUP BY card;

-- The model is loaded once in each worker. The function gets whole columns.
SELECT format($body$
import pickle
import numpy

with open(%L, "rb") as file:
    model = pickle.load(file)

def fraud_risk(*features):
    return model.predict_proba(numpy.column_stack(features))[:, 1]
$body$, :'model') AS body \gset

CREATE FUNCTION fraud_risk(amount float8, payments bigint, spent float8, countries bigint) RETURNS float8
LANGUAGE python STRICT AS :'body' WITH (batch = true);

-- A payment is scored again whenever its card's last hour changes.
CREATE MATERIALIZED VIEW scored_payments AS
SELECT p.id, p.card, p.amount, fraud_risk(p.amount, f.payments, f.spent, f.countries) AS risk
FROM payments p JOIN card_features f USING (card)
WHERE p.paid_at > now() - INTERVAL '1 hour';

CREATE MATERIALIZED VIEW suspicious_cards AS
SELECT card, max(risk) AS risk FROM scored_payments WHERE risk > 0.8 GROUP BY card;
