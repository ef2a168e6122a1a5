SELECT * FROM daily;
INSERT INTO log (ip, risk, tags, at) VALUES ('9.0.0.1', 'high', '{n:5}', '2024-01-01 14:59:59.7');
SELECT * FROM log ORDER BY risk;
SELECT * FROM daily WHERE risk > 'mid';
SELECT (site).city FROM log WHERE ip = '10.0.0.1';
