# Migrates, dumps the schema and checks the rows. With the argument `write`, it creates the rows first.
require "logger"
require "active_record"
require "active_record/fixtures"
require "active_support/all"

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))
# Each INSERT then sends the defaults that ActiveRecord parsed from the catalog.
ActiveRecord::Base.partial_writes = false

class Customer < ActiveRecord::Base
  has_many :orders
end

class Order < ActiveRecord::Base
  belongs_to :customer
end

def expect(actual, expected)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless actual == expected
end

ActiveRecord::MigrationContext.new("migrate", ActiveRecord::SchemaMigration).migrate
dump = ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, StringIO.new).string
File.write("schema.rb", dump[dump.index("ActiveRecord::Schema")..])

if ARGV == ["write"]
  # Orders load before their customers, which needs disable_referential_integrity.
  ActiveRecord::FixtureSet.create_fixtures("fixtures", %w[orders customers], "orders" => Order, "customers" => Customer)
  Customer.create!(email: "ada@example.com", avatar: "\x00\xFF".b).orders.create!
end

ada = Customer.find_by!(email: "ada@example.com")
Customer.upsert(ada.attributes, unique_by: :customers_by_email)
ada.with_lock { ada.save!(touch: false) }
expect [ada.id, ada.state, ada.note, ada.tags, ada.scores, ada.balance, ada.active], [8, "open", "it's new", [], [1, 2], 0, true]
expect [ada.raw.to_json, ada.settings, ada.avatar], ['{"b":1,"a":2}', { "mail" => true }, "\x00\xFF".b]
expect ada.orders.pluck(:price, :position, :weight, :due_on, :channel), [["19.90".to_d, -1, 1.5, Date.new(2030), "web"]]
expect Order.joins(:customer).group(:state).sum(:price), { "open" => "27.40".to_d }
