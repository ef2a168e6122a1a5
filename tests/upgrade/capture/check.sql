SELECT * FROM orders ORDER BY 1
SELECT * FROM totals ORDER BY 1
SELECT name, status FROM eddy_catalog.cdc_tables
SELECT name, status FROM eddy_catalog.cdc_sources
