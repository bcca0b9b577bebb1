FROM registry.rkube.local/database:1
COPY <<SQL /schema.sql
create table if not exists orders as select generate_series(1, 42) as id;
SQL
ENTRYPOINT PGPASSWORD=$(cat /run/secrets/password) psql --set ON_ERROR_STOP=1 --file /schema.sql
