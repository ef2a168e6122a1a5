class CreateShop < ActiveRecord::Migration[6.1]
  def change
    enable_extension "plpgsql"
    enable_extension "pgcrypto"
    enable_extension "uuid-ossp"

    create_table :customers, comment: "People who order" do |t|
      t.string :email, limit: 120, null: false, index: { unique: true }
      t.string :state, default: "open"
      t.text :note, default: "it's new", comment: "Free text"
      t.uuid :token, default: -> { "uuid_generate_v4()" }
      t.string :tags, array: true, default: []
      t.integer :scores, array: true, default: [1, 2]
      t.json :raw, default: { b: 1, a: 2 }
      t.jsonb :settings, default: { mail: true }
      t.decimal :balance, default: 0
      t.boolean :active, default: true
      t.binary :avatar
      t.timestamps
    end

    create_table :purchases, id: :uuid do |t|
      t.references :customer, null: false, foreign_key: { on_delete: :cascade }
      t.decimal :price, precision: 10, scale: 2, default: "19.90"
      t.integer :position, default: -1
      t.float :weight, default: 1.5
      t.date :due, default: "2030-01-01"
      t.datetime :placed_at, precision: 3, default: -> { "CURRENT_TIMESTAMP" }
      t.check_constraint "price >= 0", name: "price_not_negative"
    end
  end
end
