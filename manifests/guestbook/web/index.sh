#!/bin/sh
# Records a visit in the database and responds with its number.
printf 'Content-Type: text/plain\r\n\r\n'
# `compose up` tests a route with OPTIONS, which is no visit.
[ "$REQUEST_METHOD" = GET ] || exit 0
number=$(psql --dbname postgres -qtA <<'SQL'
set client_min_messages = warning;
create table if not exists visits (time timestamptz default now());
insert into visits default values;
select count(*) from visits;
SQL
)
echo "Hello, visitor $number"
