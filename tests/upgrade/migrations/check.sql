SELECT id, total FROM orders ORDER BY 1
SELECT * FROM totals ORDER BY 1
SELECT operation, after FROM events
SELECT name, status FROM eddy_catalog.cdc_tables ORDER BY 1
