ALTER TYPE lib.level ADD VALUE 'max'
ALTER TYPE app.level ADD VALUE 'other'
INSERT INTO app.checked VALUES ('hi'), ('max')
CREATE DOMAIN app.single AS numeric(4, 0)
SET search_path = app
INSERT INTO app.filled (k, w) VALUES (2.26, 0)
SET search_path = lib
INSERT INTO app.filled (k) VALUES (3.26)
SELECT * FROM app.checked ORDER BY 1
SELECT * FROM app.filled ORDER BY 1
