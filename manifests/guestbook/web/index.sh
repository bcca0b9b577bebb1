#!/bin/sh
# Records a visit in the database and responds with its number.
number=$(psql --dbname postgres -qtA <<'SQL'
set client_min_messages = warning;
create table if not exists visits (number serial, time timestamptz default now());
insert into visits default values returning number;
SQL
)
printf 'Content-Type: text/plain\r\n\r\n'
echo "Hello, visitor $number"
