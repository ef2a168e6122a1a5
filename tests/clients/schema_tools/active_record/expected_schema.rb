ActiveRecord::Schema.define(version: 2) do

  # These are extensions that must be enabled in order to support this database
  enable_extension "pgcrypto"
  enable_extension "plpgsql"
  enable_extension "uuid-ossp"

  create_table "customers", comment: "People who order", force: :cascade do |t|
    t.string "email", limit: 200, null: false
    t.string "state", default: "open"
    t.text "note", default: "it's new", comment: "Free text"
    t.uuid "token", default: -> { "uuid_generate_v4()" }
    t.string "tags", default: [], array: true
    t.integer "scores", default: [1, 2], array: true
    t.json "raw", default: {"b"=>1, "a"=>2}
    t.jsonb "settings", default: {"mail"=>true}
    t.decimal "balance", default: "0.0"
    t.boolean "active", default: true, null: false
    t.binary "avatar"
    t.datetime "created_at", precision: 6, null: false
    t.datetime "updated_at", precision: 6, null: false
    t.index "lower((email)::text)", name: "customers_by_lower_email"
    t.index ["created_at"], name: "index_customers_on_created_at", where: "((state)::text = 'open'::text)"
    t.index ["email"], name: "customers_by_email", unique: true
  end

  create_table "orders", id: :uuid, default: -> { "gen_random_uuid()" }, force: :cascade do |t|
    t.bigint "customer_id", null: false
    t.decimal "price", precision: 10, scale: 2, default: "19.9"
    t.integer "position", default: -1
    t.float "weight", default: 1.5
    t.date "due_on", default: "2030-01-01"
    t.datetime "placed_at", precision: 3, default: -> { "CURRENT_TIMESTAMP" }
    t.string "channel", limit: 8, default: "web", null: false
    t.index ["channel", "placed_at"], name: "index_orders_on_channel_and_placed_at", order: { placed_at: :desc }
    t.index ["customer_id"], name: "index_orders_on_customer_id"
    t.check_constraint "price >= (0)::numeric", name: "price_not_negative"
  end

  add_foreign_key "orders", "customers", on_delete: :cascade
end
