CREATE SECRET library_password WITH (backend = 'meta') AS :'password';
CREATE SOURCE library WITH (
  connector = 'postgres-cdc', hostname = :'host', port = :'port', username = :'user', password = SECRET library_password, database.name = 'library'
);
CREATE TABLE documents (*) FROM library TABLE 'documents';

CREATE CONNECTION model WITH (api_base = :'model_url', model = 'all-MiniLM-L6-v2');

CREATE MATERIALIZED VIEW passages AS
  SELECT id, title,
    setweight(to_tsvector('english', title), 'A') || to_tsvector('english', body) AS words,
    openai_embedding('{"connection": "model"}', title || '. ' || body)::vector(384) AS embedding
  FROM documents;

CREATE INDEX ON passages USING gin (words);
CREATE INDEX ON passages USING hnsw (embedding vector_cosine_ops);
