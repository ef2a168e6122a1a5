class ReviseShop < ActiveRecord::Migration[6.1]
  def up
    rename_table :purchases, :orders
    rename_index :customers, "index_customers_on_email", "customers_by_email"
    rename_column :orders, :due, :due_on
    add_column :orders, :channel, :string, limit: 8, default: "shop", null: false
    change_column_default :orders, :channel, "web"
    change_column :customers, :email, :string, limit: 200
    change_column_null :customers, :active, false, true
    add_index :orders, %i[channel placed_at], order: { placed_at: :desc }
    add_index :customers, :created_at, where: "state = 'open'"
    add_index :customers, "lower(email)", name: "customers_by_lower_email"
  end
end
