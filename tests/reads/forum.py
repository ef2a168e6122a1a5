"""The schema and the queries of a forum. In a query, `:n` is a user's or a story's
number, and `:m` picks a tag or a period.

The indexes and the shapes of the queries follow several versions of Lobsters
(https://github.com/lobsters/lobsters), a link aggregator. The SQL is written anew with
fewer columns, and the data is synthetic.
"""

TABLES = """
CREATE TABLE users (id bigint PRIMARY KEY, name varchar(50), session varchar(75) NOT NULL, karma int);
CREATE TABLE tags (id bigint PRIMARY KEY, name varchar(25) NOT NULL, media boolean, active boolean);
CREATE TABLE stories (id bigint PRIMARY KEY, slug varchar(10) NOT NULL, author bigint NOT NULL, posted timestamp, title varchar(150),
    url varchar(250), score int, hotness numeric(20, 10) NOT NULL, deleted boolean, moderated boolean, merged_into bigint);
CREATE TABLE taggings (id bigint PRIMARY KEY, story bigint NOT NULL, tag bigint NOT NULL);
CREATE TABLE comments (id bigint PRIMARY KEY, slug varchar(10) NOT NULL, story bigint NOT NULL, author bigint NOT NULL, parent bigint,
    thread bigint, posted timestamp, body text, score int, confidence numeric(20, 19), deleted boolean);
CREATE TABLE votes (id bigint PRIMARY KEY, reader bigint NOT NULL, story bigint NOT NULL, comment bigint, vote smallint);
CREATE TABLE hidden (id bigint PRIMARY KEY, reader bigint NOT NULL, story bigint NOT NULL);
CREATE TABLE saved (id bigint PRIMARY KEY, reader bigint NOT NULL, story bigint NOT NULL);
CREATE TABLE visits (id bigint PRIMARY KEY, reader bigint NOT NULL, story bigint NOT NULL, seen timestamp, subscribed boolean);
CREATE TABLE messages (id bigint PRIMARY KEY, author bigint NOT NULL, recipient bigint NOT NULL, subject varchar(100), deleted boolean);
INSERT INTO users SELECT n, 'user' || n, 'session' || n, n * 37 % 1009 FROM generate_series(0, {users} - 1) n;
INSERT INTO tags SELECT n, 'tag' || n, n % 20 = 3, n % 25 <> 7 FROM generate_series(0, 99) n;
INSERT INTO stories
    SELECT n, 's' || n, n % {users}, timestamp '2024-01-01' - ({users} * 3 - n) * interval '1 hour', 'Story ' || md5('s' || n),
        'https://example.com/' || n % ({users} * 2), n * 17 % 61 - 2, -(n + n * 17 % 61) * 0.045, n % 47 = 5, n % 94 = 5,
        CASE WHEN n % 53 = 9 THEN n - 1 END
    FROM generate_series(0, {users} * 3 - 1) n;
INSERT INTO taggings SELECT n, n / 2, CASE n % 2 WHEN 0 THEN n % 11 ELSE 11 + n % 89 END FROM generate_series(0, {users} * 6 - 1) n;
INSERT INTO comments
    SELECT n, 'c' || n, n / 10, (n / 10 + (n % 10 + 1) * 19) % {users}, CASE WHEN n % 5 > 0 THEN n - n % 5 + n % 5 / 2 END, n / 5,
        timestamp '2024-01-01' - ({users} * 30 - n) * interval '6 minutes', repeat(md5('c' || n), 1 + n % 9), n * 7 % 23 - 1,
        n * 389 % 997 * 0.001, n % 41 = 6
    FROM generate_series(0, {users} * 30 - 1) n;
INSERT INTO votes
    SELECT n, (n / 10 + {users} - n % 10 * 7) % {users}, n / 10, NULL, CASE n % 43 WHEN 0 THEN -1 ELSE 1 END
    FROM generate_series(0, {users} * 30 - 1) n;
INSERT INTO votes
    SELECT {users} * 30 + n, (n / 24 + n % 8 * 19) % {users}, n / 24, n * 10 / 24, CASE n % 43 WHEN 0 THEN -1 ELSE 1 END
    FROM generate_series(0, {users} * 72 - 1) n;
INSERT INTO hidden
    SELECT n, n / 4, {users} * 3 - 1 - n % 4 * 50 - n / 4 * 7 % CASE n % 4 WHEN 0 THEN 50 ELSE {users} * 2 END
    FROM generate_series(0, {users} * 4 - 1) n;
INSERT INTO saved SELECT n, n / 5, n * 7919 % ({users} * 3) FROM generate_series(0, {users} * 5 - 1) n;
INSERT INTO visits
    SELECT n, (n / 8 + n % 8 * 19) % {users}, n / 8, timestamp '2024-01-01' - ({users} * 24 - n - n % 3) * interval '450 seconds',
        n % 29 > 0
    FROM generate_series(0, {users} * 24 - 1) n;
INSERT INTO messages SELECT n, n / 5, n * 7 % {users}, 'Subject ' || n, n % 11 = 0 FROM generate_series(0, {users} * 5 - 1) n;
CREATE UNIQUE INDEX ON users (name);
CREATE UNIQUE INDEX ON users (session);
CREATE UNIQUE INDEX ON tags (name);
CREATE UNIQUE INDEX ON stories (slug);
CREATE INDEX ON stories (author);
CREATE INDEX ON stories (posted);
CREATE INDEX ON stories (url);
CREATE INDEX ON stories (hotness);
CREATE INDEX ON stories (deleted, moderated);
CREATE INDEX ON stories (merged_into);
CREATE UNIQUE INDEX ON taggings (story, tag);
CREATE INDEX ON taggings (tag);
CREATE UNIQUE INDEX ON comments (slug);
CREATE INDEX ON comments (story, slug);
CREATE INDEX ON comments (author);
CREATE INDEX ON comments (parent);
CREATE INDEX ON comments (thread);
CREATE INDEX ON comments (confidence);
CREATE INDEX ON votes (reader, story);
CREATE INDEX ON votes (reader, comment);
CREATE INDEX ON votes (story);
CREATE INDEX ON votes (comment);
CREATE UNIQUE INDEX ON hidden (reader, story);
CREATE INDEX ON hidden (story);
CREATE UNIQUE INDEX ON saved (reader, story);
CREATE INDEX ON saved (story);
CREATE INDEX ON visits (reader);
CREATE INDEX ON visits (story);
CREATE INDEX ON messages (recipient)
"""
LISTED = "s.merged_into IS NULL AND (s.deleted = false OR s.author = :n)"
NOT_HIDDEN = (
    "NOT EXISTS (SELECT 1 FROM hidden h WHERE h.story = s.id AND h.reader = :n)"
)
PAGE_OF_STORIES = ", ".join(f":n + {offset}" for offset in range(25))
THREADS = ", ".join(f":n + {offset * 37}" for offset in range(20))
QUERIES = {
    "session": "SELECT * FROM users WHERE session = 'session' || :n ORDER BY id LIMIT 1",
    "front page": f"SELECT * FROM stories s WHERE {LISTED} AND score >= 0 AND {NOT_HIDDEN} ORDER BY hotness, id LIMIT 26",
    "newest, without two tags": f"""SELECT * FROM stories s WHERE {LISTED} AND {NOT_HIDDEN}
        AND id NOT IN (SELECT story FROM taggings WHERE tag IN (:m % 100, :n % 100)) ORDER BY id DESC LIMIT 26""",
    "stories of a tag": f"""SELECT * FROM stories s WHERE {LISTED} AND score >= 0
        AND id IN (SELECT story FROM taggings WHERE tag = :m % 100) ORDER BY posted DESC, id DESC LIMIT 26""",
    "top stories": f"""SELECT * FROM stories s WHERE {LISTED} AND posted >= timestamp '2024-01-01' - (:m % 14 + 1) * interval '1 day'
        ORDER BY score DESC, id LIMIT 26""",
    "saved stories": f"""SELECT s.* FROM stories s JOIN saved ON saved.story = s.id WHERE reader = :n AND {LISTED}
        ORDER BY hotness, s.id LIMIT 26""",
    "votes on a page": f"SELECT * FROM votes WHERE reader = :n AND story IN ({PAGE_OF_STORIES}) AND comment IS NULL ORDER BY id",
    "story": "SELECT * FROM stories WHERE slug = 's' || :n ORDER BY id LIMIT 1",
    "tags of a story": "SELECT t.* FROM tags t JOIN taggings g ON g.tag = t.id WHERE story = :n ORDER BY media DESC, name",
    "same link": """SELECT * FROM stories WHERE url = 'https://example.com/' || :n AND id <> :n AND (deleted = false OR moderated = true)
        AND (merged_into IS NULL OR merged_into <> :n) ORDER BY id DESC""",
    "comment tree": """WITH RECURSIVE tree (id, place) AS (
            SELECT c.id, ARRAY[-confidence, c.id] FROM stories s JOIN comments c ON c.story = s.id
            WHERE parent IS NULL AND (s.id = :n OR merged_into = :n)
            UNION ALL SELECT c.id, place || ARRAY[-confidence, c.id] FROM tree JOIN comments c ON c.parent = tree.id)
        SELECT c.* FROM tree JOIN comments c ON c.id = tree.id ORDER BY place""",
    "newest comments": f"""SELECT c.* FROM comments c JOIN stories s ON s.id = c.story
        WHERE c.deleted = false AND s.deleted <> true AND {NOT_HIDDEN} ORDER BY c.id DESC LIMIT 20 OFFSET 20""",
    "upvoted comments": """SELECT c.* FROM comments c JOIN votes v ON v.comment = c.id JOIN stories s ON s.id = c.story
        WHERE reader = :n AND vote = 1 AND c.author <> :n AND c.deleted = false AND s.deleted <> true ORDER BY c.id DESC LIMIT 20""",
    "stories of a user": "SELECT * FROM stories WHERE merged_into IS NULL AND deleted = false AND author = :n ORDER BY id DESC LIMIT 26",
    "commonest tag of a user": """SELECT t.* FROM tags t JOIN taggings g ON g.tag = t.id JOIN stories s ON s.id = g.story
        WHERE active = true AND author = :n GROUP BY t.id ORDER BY count(*) DESC, t.id LIMIT 1""",
    "count of comments": "SELECT count(*) FROM comments WHERE author = :n AND deleted = false",
    "threads of a user": """SELECT thread FROM comments WHERE author = :n AND deleted = false
        GROUP BY thread ORDER BY max(posted) DESC, thread LIMIT 20""",
    "comments of threads": f"""SELECT c.* FROM comments c JOIN stories s ON s.id = c.story
        WHERE thread IN ({THREADS}) AND c.deleted = false AND s.deleted <> true ORDER BY c.score < 0, confidence DESC, c.id""",
    "unread replies": """SELECT count(*) FROM visits v JOIN comments c ON c.story = v.story JOIN stories s ON s.id = c.story
        LEFT JOIN comments p ON p.id = c.parent
        WHERE v.reader = :n AND subscribed AND c.posted > seen AND c.author <> v.reader AND NOT c.deleted AND c.score > 0 AND s.score > 0
        AND (p.id IS NULL AND s.author = v.reader OR p.author = v.reader AND p.score > 0 AND NOT p.deleted)
        AND NOT EXISTS (SELECT 1 FROM hidden h WHERE h.reader = p.author AND h.story = s.id)
        AND NOT EXISTS (SELECT 1 FROM votes flag JOIN comments flagged ON flagged.id = flag.comment
            WHERE flag.reader = p.author AND flag.story = c.story AND flag.vote < 0 AND flagged.author = c.author)""",
    "inbox": "SELECT * FROM messages WHERE recipient = :n AND deleted = false ORDER BY id",
}
